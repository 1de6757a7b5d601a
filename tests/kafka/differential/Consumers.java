import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.regex.Pattern;
import java.util.stream.LongStream;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;

/** Scenarios of a single Java consumer. */
final class Consumers {
    static void register(Differential all) {
        all.add("consume.seek", Consumers::seek);
        all.add("consume.reset", Consumers::reset);
        all.add("consume.by-time", Consumers::byTime);
        all.add("consume.small-fetches", Consumers::smallFetches);
        all.add("consume.commit", Consumers::commit);
        all.add("consume.commit-errors", Consumers::commitErrors);
        for (String protocol : List.of("classic", "consumer")) {
            String setting = "group.protocol=" + protocol;
            all.add("consume.before-topic-" + protocol, s -> beforeTopic(s, setting));
            all.add("consume.pattern-" + protocol, s -> pattern(s, setting));
            all.add("consume.new-partitions-" + protocol, s -> newPartitions(s, setting));
            all.add("consume.resume-" + protocol, s -> resume(s, setting));
        }
    }

    private static void seek(Scenario s) throws Exception {
        s.topic(2);
        s.fill(s.partition(0), 5);
        var first = s.partition(0);
        var both = List.of(first, s.partition(1));
        var consumer = s.consumer("isolation.level=read_committed");
        s.note("listTopics", () -> consumer.listTopics().get(s.name).size());
        s.note("partitionsFor", () -> Scenario.sorted(consumer.partitionsFor(s.name), info -> info.partition()));
        s.note("beginningOffsets", () -> Scenario.sorted(consumer.beginningOffsets(both).entrySet()));
        s.note("endOffsets", () -> Scenario.sorted(consumer.endOffsets(both).entrySet()));
        consumer.assign(List.of(first));
        s.note("all", () -> s.values(consumer, 5));
        s.note("currentLag", () -> consumer.currentLag(first));
        consumer.seek(first, 3);
        s.note("from inside a batch", () -> s.values(consumer, 2));
        consumer.seekToBeginning(List.of(first));
        s.note("seekToBeginning", () -> consumer.position(first));
        consumer.seekToEnd(List.of(first));
        s.note("seekToEnd", () -> consumer.position(first));
        consumer.pause(List.of(first));
        s.fill(first, 1);
        s.note("paused", () -> consumer.poll(Scenario.POLL).count());
        consumer.resume(List.of(first));
        s.note("resumed", () -> s.poll(consumer, 1).get(0).offset());
    }

    private static void reset(Scenario s) throws Exception {
        s.topic(1);
        s.fill(s.partition(0), 3);
        for (String policy : List.of("earliest", "latest", "none", "by_duration:P1D")) {
            var consumer = s.member("auto.offset.reset=" + policy);
            consumer.assign(List.of(s.partition(0)));
            s.note(policy, () -> consumer.position(s.partition(0)));
        }
        var strict = s.consumer("auto.offset.reset=none");
        strict.assign(List.of(s.partition(0)));
        strict.seek(s.partition(0), 100);
        s.failure("beyond the end without a policy", strict);
        var lenient = s.consumer();
        lenient.assign(List.of(s.partition(0)));
        lenient.seek(s.partition(0), 100);
        s.note("beyond the end", () -> s.values(lenient, 3));
    }

    private static void byTime(Scenario s) throws Exception {
        s.topic(2, "retention.ms=-1");
        // Out of order, within batches and between them.
        for (long[] batch : new long[][] {{1_000, 3_000, 2_000}, {1_500}, {5_000, 9_000, 4_000}, {6_000}}) {
            s.send(LongStream.of(batch).mapToObj(time -> new ProducerRecord<>(s.name, 0, time, "k", "v")).toList());
        }
        var consumer = s.consumer();
        for (long time : new long[] {0, 1_000, 1_001, 2_000, 3_001, 5_500, 9_000, 9_001, Scenario.FUTURE}) {
            s.note("offsetsForTimes " + time, () -> {
                var found = consumer.offsetsForTimes(Map.of(s.partition(0), time)).get(s.partition(0));
                return found == null ? "none" : found.offset() + " at " + found.timestamp();
            });
        }
        s.note("empty partition", () -> consumer.offsetsForTimes(Map.of(s.partition(1), 0L)));
        Map<String, OffsetSpec> specs = Map.of("earliest", OffsetSpec.earliest(), "latest", OffsetSpec.latest(),
                "maxTimestamp", OffsetSpec.maxTimestamp(), "forTimestamp", OffsetSpec.forTimestamp(4_000));
        for (var partition : List.of(s.partition(0), s.partition(1))) {
            specs.forEach((name, spec) -> s.note("listOffsets " + name + " " + partition.partition(), () -> {
                var found = Scenario.get(s.admin().listOffsets(Map.of(partition, spec)).partitionResult(partition));
                return found.offset() + " at " + found.timestamp();
            }));
        }
    }

    private static void smallFetches(Scenario s) throws Exception {
        s.topic(1);
        for (int index = 0; index < 3; index++) {
            s.send(List.of(new ProducerRecord<>(s.name, "x".repeat(5_000))));
        }
        var consumer = s.consumer("max.partition.fetch.bytes=10", "fetch.max.bytes=10");
        consumer.assign(List.of(s.partition(0)));
        s.note("records above the limit arrive", () -> s.poll(consumer, 3).size());
    }

    private static void commit(Scenario s) throws Exception {
        s.topic(2);
        s.fill(s.partition(0), 5);
        var first = s.partition(0);
        var consumer = s.member();
        consumer.assign(List.of(first));
        s.note("before", () -> Scenario.show(consumer.committed(Set.of(first))));
        consumer.commitSync(Map.of(first, new OffsetAndMetadata(2, "checkpoint")));
        s.note("with metadata", () -> Scenario.show(consumer.committed(Set.of(first, s.partition(1)))));
        s.note("seen by an administrator", s::committed);
        consumer.commitSync(Map.of(first, new OffsetAndMetadata(2, "only the metadata changes")));
        s.note("new metadata", s::committed);
        consumer.commitSync(Map.of(first, new OffsetAndMetadata(0)));
        s.note("backwards", s::committed);
        s.poll(consumer, 5);
        var done = new CompletableFuture<Exception>();
        consumer.commitAsync((offsets, error) -> done.complete(error));
        s.await("the commit is answered", () -> consumer.poll(Scenario.POLL) != null && done.isDone());
        s.note("commitAsync", () -> done);
        s.note("position", s::committed);
        consumer.commitSync(Map.of(first, new OffsetAndMetadata(5, Optional.of(0), "")));
        s.note("leader epoch", () -> consumer.committed(Set.of(first)).get(first).leaderEpoch());
    }

    private static void commitErrors(Scenario s) throws Exception {
        s.topic(3);
        var consumer = s.member();
        s.check("4096 bytes of metadata", () -> consumer.commitSync(Map.of(s.partition(0), new OffsetAndMetadata(0, "x".repeat(4_096)))));
        s.check("4097 bytes of metadata", () -> consumer.commitSync(Map.of(s.partition(1), new OffsetAndMetadata(0, "x".repeat(4_097)))));
        s.note("stored", () -> s.committed().keySet());
        s.check("beyond the log end", () -> consumer.commitSync(Map.of(s.partition(2), new OffsetAndMetadata(1_000))));
        s.note("stored beyond the log end", () -> s.committed().get(s.partition(2).toString()));
    }

    private static void beforeTopic(Scenario s, String protocol) throws Exception {
        var consumer = s.member(protocol, "metadata.max.age.ms=1000");
        consumer.subscribe(List.of(s.name));
        for (int index = 0; index < 40; index++) {
            consumer.poll(Scenario.POLL);
        }
        s.topic(1);
        s.fill(s.partition(0), 1);
        s.note("read", () -> s.values(consumer, 1));
    }

    private static void pattern(Scenario s, String protocol) throws Exception {
        s.create(new NewTopic(s.name + "-a", 1, (short) 3));
        var consumer = s.member(protocol, "metadata.max.age.ms=1000");
        consumer.subscribe(Pattern.compile(Pattern.quote(s.name) + "-."));
        s.settle("first", "[1]", () -> Scenario.shares(List.of(consumer)));
        s.create(new NewTopic(s.name + "-b", 1, (short) 3));
        s.fill(new TopicPartition(s.name + "-b", 0), 1);
        s.note("from a later topic", () -> s.poll(consumer, 1).get(0).topic());
        Scenario.get(s.admin().deleteTopics(List.of(s.name + "-a")).all());
        s.settle("after a deletion", "[$-b-0]", () -> consumer.poll(Scenario.POLL) == null ? null : consumer.assignment());
    }

    private static void newPartitions(Scenario s, String protocol) throws Exception {
        s.topic(1);
        var consumer = s.member(protocol, "metadata.max.age.ms=1000");
        consumer.subscribe(List.of(s.name));
        s.settle("before", "[1]", () -> Scenario.shares(List.of(consumer)));
        Scenario.get(s.admin().createPartitions(Map.of(s.name, NewPartitions.increaseTo(3))).all());
        s.settle("after", "[3]", () -> Scenario.shares(List.of(consumer)));
    }

    private static void resume(Scenario s, String protocol) throws Exception {
        s.topic(1);
        s.fill(s.partition(0), 3);
        var first = s.member(protocol, "enable.auto.commit=true");
        first.subscribe(List.of(s.name));
        s.note("first", () -> s.values(first, 3));
        first.close();
        s.note("committed on close", s::committed);
        s.fill(s.partition(0), 1);
        var second = s.member(protocol);
        second.subscribe(List.of(s.name));
        s.note("second starts at", () -> s.poll(second, 1).get(0).offset());
        second.commitSync(Map.of(s.partition(0), new OffsetAndMetadata(4, "by a member")));
        s.note("committed by a member", s::committed);
        second.unsubscribe();
        s.settle("after unsubscribe", "Empty", () -> s.group().groupState());
    }
}
