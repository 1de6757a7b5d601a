import static org.apache.kafka.clients.consumer.AcknowledgeType.ACCEPT;
import static org.apache.kafka.clients.consumer.AcknowledgeType.REJECT;
import static org.apache.kafka.clients.consumer.AcknowledgeType.RELEASE;
import static org.apache.kafka.clients.consumer.AcknowledgeType.RENEW;

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.Function;
import java.util.regex.Pattern;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.AlterConfigOp.OpType;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.ListShareGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ListTopicsOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.ShareGroupDescription;
import org.apache.kafka.clients.admin.SharePartitionOffsetInfo;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.config.ConfigResource;

/** Scenarios of share groups (KIP-932), with the Java client. A delivery is shown as "value#delivery count". */
final class ShareGroups {
    static final String EARLIEST = "share.auto.offset.reset=earliest";
    private static final String RESET = "share.auto.offset.reset", LOCK = "share.record.lock.duration.ms";
    private static final String RECORD_LIMIT = "share.acquire.mode=record_limit";

    static void register(Differential all) {
        all.add("share.renew", ShareGroups::renew);
        all.add("share.compacted", ShareGroups::compacted);
        all.add("share.acknowledge", ShareGroups::acknowledge);
        all.add("share.two-members", ShareGroups::twoMembers);
        all.add("share.topics", ShareGroups::topics);
        all.add("share.transactions", ShareGroups::transactions);
        all.add("share.admin", ShareGroups::admin);
        all.add("share.configs", ShareGroups::configs);
        all.add("share.dead-letters", ShareGroups::deadLetters);
        all.add("share.max-bytes", ShareGroups::maxBytes);
    }

    /** Sets a group's settings, and waits until every broker has them. */
    static void configure(Scenario s, String group, String... pairs) throws Exception {
        alter(s, group, OpType.SET, pairs);
        s.barrier();
    }

    private static void alter(Scenario s, String group, OpType operation, String... pairs) throws Exception {
        List<AlterConfigOp> changes = new ArrayList<>();
        Scenario.settings(pairs).forEach((name, value) -> changes.add(new AlterConfigOp(new ConfigEntry(name, value), operation)));
        Scenario.get(s.admin().incrementalAlterConfigs(Map.of(new ConfigResource(ConfigResource.Type.GROUP, group), changes)).all());
    }

    private static KafkaShareConsumer<String, String> member(Scenario s, String... pairs) {
        var member = s.shareConsumer(pairs);
        member.subscribe(List.of(s.name));
        return member;
    }

    private static String show(ConsumerRecord<String, String> record) {
        return record.value() + "#" + record.deliveryCount().orElseThrow();
    }

    private static void commit(KafkaShareConsumer<String, String> member) {
        member.commitSync().values().forEach(error -> error.ifPresent(thrown -> {
            throw thrown;
        }));
    }

    /** Polls once, and acknowledges each record as the verdict decides. */
    private static List<ConsumerRecord<String, String>> handle(
            KafkaShareConsumer<String, String> member, Function<String, AcknowledgeType> verdict) {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        member.poll(Scenario.POLL).forEach(records::add);
        records.forEach(record -> member.acknowledge(record, verdict.apply(show(record))));
        commit(member);
        return records;
    }

    /** Handles at least this many deliveries. */
    private static List<String> work(
            Scenario s, KafkaShareConsumer<String, String> member, int count, Function<String, AcknowledgeType> verdict) throws Exception {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        s.await(count + " records arrive", () -> {
            records.addAll(handle(member, verdict));
            return records.size() >= count;
        });
        return Scenario.sorted(records, ShareGroups::show);
    }

    private static List<String> accept(Scenario s, KafkaShareConsumer<String, String> member, int count) throws Exception {
        return work(s, member, count, delivery -> ACCEPT);
    }

    /** Returns the first records that a member receives, and does not acknowledge them. */
    private static List<ConsumerRecord<String, String>> hold(KafkaShareConsumer<String, String> member) {
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        // Only one poll, because each starts a fetch, which can acquire further records.
        member.poll(Duration.ofMillis(Scenario.DEADLINE_MS)).forEach(records::add);
        return records;
    }

    private static void send(Scenario s, String key, String value) throws Exception {
        s.send(List.of(new ProducerRecord<>(s.name, 0, key, value)));
    }

    private static Map<String, Object> offsets(Scenario s, Function<SharePartitionOffsetInfo, Object> show) throws Exception {
        var listed = s.admin().listShareGroupOffsets(Map.of(s.name, new ListShareGroupOffsetsSpec()));
        Map<String, Object> shown = new TreeMap<>();
        Scenario.get(listed.partitionsToOffsetInfo(s.name))
                .forEach((partition, at) -> shown.put(partition.toString(), at == null ? "none" : show.apply(at)));
        return shown;
    }

    /** Reports that nothing stays pending. The member keeps polling, because the client acknowledges gaps as it meets them. */
    private static void settleLag(Scenario s, KafkaShareConsumer<String, String> member) throws Exception {
        s.settle("lag", "{$-0=0}", () -> {
            handle(member, delivery -> ACCEPT);
            return offsets(s, at -> at.lag().orElse(null));
        });
    }

    private static void acknowledge(Scenario s) throws Exception {
        s.topic(1);
        configure(s, s.name, EARLIEST);
        for (String value : List.of("accepted", "rejected", "released once", "released always")) {
            send(s, "one key", value);
        }

        var member = member(s);
        s.note("deliveries", () -> work(s, member, 9, delivery -> {
            boolean fails = delivery.equals("released once#1") || delivery.startsWith("released always");
            return fails ? RELEASE : delivery.startsWith("rejected") ? REJECT : ACCEPT;
        }));
        s.note("lock duration", member::acquisitionLockTimeoutMs);
        send(s, "one key", "next");
        s.note("afterwards", () -> accept(s, member, 1));
        settleLag(s, member);

        s.barrier();
        s.note("has a dead-letter topic", () -> Scenario.get(s.admin().listTopics(new ListTopicsOptions().listInternal(true)).names()).contains(s.name + ".dead"));
    }

    private static void renew(Scenario s) throws Exception {
        long lockMs = 4_000;
        s.topic(1);
        configure(s, s.name, EARLIEST, LOCK + "=" + lockMs);
        s.fill(s.partition(0), 1);
        var member = member(s);

        // The client returns a renewed record from its next poll.
        List<String> deliveries = new ArrayList<>(work(s, member, 1, delivery -> RENEW));
        long end = System.nanoTime() + (lockMs + 500) * 1_000_000;
        while (System.nanoTime() < end) {
            Thread.sleep(Scenario.POLL.toMillis());
            deliveries.addAll(work(s, member, 1, delivery -> RENEW));
        }

        s.note("held beyond the lock duration", () -> Scenario.sorted(Set.copyOf(deliveries)));
        s.note("accepted", () -> accept(s, member, 1));
        settleLag(s, member);
    }

    private static void twoMembers(Scenario s) throws Exception {
        s.topic(1);
        configure(s, s.name, EARLIEST);
        s.fill(s.partition(0), 4);

        var first = member(s, RECORD_LIMIT, "max.poll.records=1");
        s.note("the first holds", () -> Scenario.sorted(hold(first), ShareGroups::show));
        var second = member(s, RECORD_LIMIT, "max.poll.records=2");
        s.note("the second takes its limit", () -> accept(s, second, 1));
        s.note("and the rest", () -> accept(s, second, 1));

        first.close();
        s.note("after the first has closed", () -> accept(s, second, 1));
        settleLag(s, second);
    }

    /** The group has default settings, and the member acknowledges implicitly. */
    private static void topics(Scenario s) throws Exception {
        String other = s.name + "-other";
        s.create(new NewTopic(s.name, 2, (short) 3), new NewTopic(other, 1, (short) 3));
        var partitions = List.of(s.partition(0), s.partition(1), new TopicPartition(other, 0));
        for (var partition : partitions) {
            s.fill(partition, 1);
        }

        var member = s.shareConsumer("share.acknowledgement.mode=implicit");
        member.subscribe(List.of(s.name, other));
        List<ConsumerRecord<String, String>> records = new ArrayList<>();
        var producer = s.producer("compression.type=zstd");
        // A group starts at the end, at a moment that a client cannot observe.
        s.await("each partition delivers a record", () -> {
            for (var to : partitions) {
                var record = new ProducerRecord<>(to.topic(), to.partition(), "key", "new");
                record.headers().add("name", "value".getBytes(StandardCharsets.UTF_8));
                Scenario.get(producer.send(record));
            }
            member.poll(Scenario.POLL).forEach(records::add);
            return records.stream().map(record -> record.topic() + record.partition()).distinct().count() == partitions.size();
        });

        s.note("records", () -> Scenario.sorted(records, record -> {
            String header = new String(record.headers().lastHeader("name").value(), StandardCharsets.UTF_8);
            return record.topic() + "-" + record.partition() + " " + record.key() + " " + show(record) + " " + header;
        }).stream().distinct().toList());
        s.settle("lag", "{$-0=0, $-1=0, $-other-0=0}", () -> {
            member.poll(Scenario.POLL);
            commit(member);
            return offsets(s, at -> at.lag().orElse(null));
        });
    }

    private static void compacted(Scenario s) throws Exception {
        s.topic(1, "cleanup.policy=compact", "segment.ms=100", "max.compaction.lag.ms=100", "min.cleanable.dirty.ratio=0");
        configure(s, s.name, EARLIEST);
        // Compaction removes the middle and the end of one batch, and all of another.
        s.send(List.of("a", "x", "b", "x").stream().map(key -> new ProducerRecord<>(s.name, 0, key, key)).toList());
        send(s, "x", "x");
        send(s, "x", "last x");

        Wire leader = s.leader(s.name);
        s.await("the topic is compacted", () -> {
            // Kafka compacts only the segments before the newest.
            send(s, "filler", "filler");
            leader.send("Fetch", 4, "{topics: [{topic: '%s', partitions: [{partitionMaxBytes: 100000}]}]}", s.name);
            return Versions.fetched(leader).stream().noneMatch(record -> record.endsWith(":x"));
        });
        send(s, "end", "end");

        var member = member(s);
        s.note("deliveries", () -> acceptThrough(s, member, "end#1").stream().filter(delivery -> !delivery.equals("filler#1")).toList());
        settleLag(s, member);
    }

    private static void transactions(Scenario s) throws Exception {
        String byDefault = s.name + "-default";
        s.topic(1);
        configure(s, s.name, EARLIEST, "share.isolation.level=read_committed");
        configure(s, byDefault, EARLIEST);
        var producer = s.producer("transactional.id=" + s.name, "max.block.ms=" + Scenario.DEADLINE_MS);
        producer.initTransactions();
        for (String value : List.of("first", "aborted", "last")) {
            producer.beginTransaction();
            Scenario.get(producer.send(new ProducerRecord<>(s.name, value)));
            if (value.equals("aborted")) {
                producer.abortTransaction();
            } else {
                producer.commitTransaction();
            }
        }

        var member = member(s);
        var other = member(s, "group.id=" + byDefault);
        s.note("read_committed", () -> acceptThrough(s, member, "last#1"));
        s.note("by default", () -> acceptThrough(s, other, "last#1"));
        settleLag(s, member);
    }

    private static List<String> acceptThrough(Scenario s, KafkaShareConsumer<String, String> member, String last) throws Exception {
        List<String> deliveries = new ArrayList<>();
        s.await(last + " arrives", () -> {
            handle(member, delivery -> ACCEPT).forEach(record -> deliveries.add(show(record)));
            return deliveries.contains(last);
        });
        return Scenario.sorted(deliveries);
    }

    private static ShareGroupDescription describe(Scenario s) throws Exception {
        return Scenario.get(s.admin().describeShareGroups(List.of(s.name)).all()).get(s.name);
    }

    private static List<String> listed(Scenario s, ListGroupsOptions options) throws Exception {
        return Scenario.get(s.admin().listGroups(options).all()).stream()
                .filter(group -> group.groupId().equals(s.name))
                .map(group -> group.type().orElseThrow() + " '" + group.protocol() + "' " + group.groupState().orElseThrow())
                .toList();
    }

    private static void admin(Scenario s) throws Exception {
        s.topic(1);
        s.note("describe an unknown group", () -> describe(s));
        configure(s, s.name, EARLIEST);
        s.fill(s.partition(0), 3);
        var member = member(s, "client.id=worker");
        accept(s, member, 3);

        s.note("listed", () -> listed(s, ListGroupsOptions.forShareGroups()));
        s.note("listed as a consumer group", () -> listed(s, ListGroupsOptions.forConsumerGroups()));
        s.note("members", () -> Scenario.sorted(describe(s).members(), one -> one.clientId() + " " + one.assignment().topicPartitions()));
        s.note("alter offsets with a member", () -> s.admin().alterShareGroupOffsets(s.name, Map.of(s.partition(0), 1L)).all());
        s.note("delete offsets with a member", () -> s.admin().deleteShareGroupOffsets(s.name, Set.of(s.name)).all());
        s.note("delete with a member", () -> s.admin().deleteShareGroups(List.of(s.name)).all());

        member.close();
        s.settle("state after closing", "Empty", () -> describe(s).groupState());
        s.note("listed when empty", () -> listed(s, ListGroupsOptions.forShareGroups()));
        s.note("alter offsets", () -> s.admin().alterShareGroupOffsets(s.name, Map.of(s.partition(0), 1L)).all());
        s.note("offsets", () -> offsets(s, at -> at.startOffset() + ", lag " + at.lag().orElse(null)));
        var next = member(s);
        s.note("delivered again", () -> accept(s, next, 2));
        next.close();
        s.await("the group is empty", () -> describe(s).members().isEmpty());

        s.note("delete offsets", () -> s.admin().deleteShareGroupOffsets(s.name, Set.of(s.name)).all());
        s.note("offsets after their deletion", () -> offsets(s, SharePartitionOffsetInfo::startOffset));
        s.note("delete", () -> s.admin().deleteShareGroups(List.of(s.name)).all());
        s.note("listed after its deletion", () -> listed(s, new ListGroupsOptions()));
        s.note("delete again", () -> s.admin().deleteShareGroups(List.of(s.name)).all());
    }

    private static List<String> settings(Scenario s) throws Exception {
        var resource = new ConfigResource(ConfigResource.Type.GROUP, s.name);
        Config config = Scenario.get(s.admin().describeConfigs(List.of(resource)).all()).get(resource);
        return Scenario.sorted(List.of(config.get(RESET), config.get(LOCK)), entry -> {
            boolean set = entry.source() == ConfigEntry.ConfigSource.DYNAMIC_GROUP_CONFIG;
            return entry.name() + "=" + entry.value() + (set ? "" : " by default");
        });
    }

    /** The group never has a member. */
    private static void deadLetters(Scenario s) throws Exception {
        String prefix = "errors.deadletterqueue.", target = "dlq." + s.name;
        s.topic(1);
        s.create(new NewTopic(target, 1, (short) 3).configs(Scenario.settings(prefix + "group.enable=true")));
        s.check("internal name", () -> alter(s, s.name, OpType.SET, prefix + "topic.name=__letters"));
        s.check("without copies", () -> alter(s, s.name, OpType.SET, prefix + "copy.record.enable=false"));
        configure(s, s.name, EARLIEST, prefix + "topic.name=" + target, prefix + "copy.record.enable=true");

        send(s, "key", "bad");
        work(s, member(s), 1, delivery -> REJECT);
        var reader = s.consumer();
        reader.assign(List.of(new TopicPartition(target, 0)));
        var letter = s.poll(reader, 1).get(0);
        s.note("letter", () -> letter.key() + "=" + letter.value());
        s.note("has Kafka's headers", () -> letter.headers().lastHeader("__dlq.errors.topic") != null);

        var group = new ConfigResource(ConfigResource.Type.GROUP, s.name);
        Config described = Scenario.get(s.admin().describeConfigs(List.of(group)).all()).get(group);
        s.note("topic", () -> described.get(prefix + "topic.name").value() + " " + described.get(prefix + "topic.name").source());
        s.note("copies", () -> described.get(prefix + "copy.record.enable").value());

        // Kafka itself needs the lookbehind to leave out dead-letter topics.
        s.create(new NewTopic(s.name + ".eu", 1, (short) 1), new NewTopic(s.name + ".eu.dead", 1, (short) 1), new NewTopic(s.name + ".dead", 1, (short) 1));
        var matching = s.consumer("group.id=" + s.name + "-pattern");
        matching.subscribe(Pattern.compile(s.name + "\\..*(?<!\\.dead)"));
        s.settle("pattern without dead letters", "[$.eu-0]", () -> Scenario.shares(List.of(matching)) == null ? null : matching.assignment());
    }

    /** Each record is a batch. Only the first batch of a response may exceed the limit. */
    private static void maxBytes(Scenario s) throws Exception {
        s.topic(1);
        configure(s, s.name, EARLIEST);
        List<Integer> sizes = List.of(10, 20_000, 4_000, 4_000, 4_000);
        for (int size : sizes) {
            send(s, "key", "x".repeat(size));
        }

        var member = member(s, "fetch.max.bytes=10000");
        List<List<Integer>> fetches = new ArrayList<>();
        s.await("all records arrive", () -> {
            fetches.add(handle(member, delivery -> ACCEPT).stream().map(record -> record.value().length()).toList());
            fetches.removeIf(List::isEmpty);
            return fetches.stream().mapToInt(List::size).sum() >= sizes.size();
        });
        s.note("fetches", () -> fetches);
    }

    private static void configs(Scenario s) throws Exception {
        s.note("defaults", () -> settings(s));
        configure(s, s.name, EARLIEST, LOCK + "=20000");
        s.note("set", () -> settings(s));

        for (String invalid : List.of(RESET + "=sometime", LOCK + "=long", LOCK + "=1", "share.isolation.level=any", "unknown=1")) {
            s.check(invalid, () -> alter(s, s.name, OpType.SET, invalid));
        }

        alter(s, s.name, OpType.DELETE, LOCK + "=");
        s.barrier();
        s.note("one deleted", () -> settings(s));
    }
}
