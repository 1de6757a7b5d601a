import com.fasterxml.jackson.databind.JsonNode;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Set;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;

/** Scenarios of fetch sessions, topic ids, and fetching from the consumer's zone. Broker N is in "zone-N". */
final class Fetching {
    private static final int IDLE_PARTITIONS = 1_000;
    private static final long IDLE_SECONDS = 3;

    static void register(Differential all) {
        all.add("fetch.idle", Fetching::idle);
        all.add("fetch.session-by-name", s -> session(s, 12, 13));
        all.add("fetch.session-by-id", s -> session(s, 17, 12));
        all.add("fetch.unknown-topic-id", Fetching::unknownTopicId);
        all.add("fetch.zone", Fetching::zone);
    }

    private static void idle(Scenario s) throws Exception {
        Scenario.get(s.admin().createTopics(List.of(new NewTopic(s.name, IDLE_PARTITIONS, (short) 1))).all());
        s.awaitKnown(s.name);
        List<TopicPartition> partitions = IntStream.range(0, IDLE_PARTITIONS).mapToObj(s::partition).toList();
        var consumer = s.consumer();
        consumer.assign(partitions);
        partitions.forEach(consumer::position);

        // The first requests are full ones, so the first measurement may be higher.
        s.settle("exchanges under 2 kB per second", "true", () -> {
            double before = exchanged(consumer);
            long end = System.nanoTime() + IDLE_SECONDS * 1_000_000_000L;
            while (System.nanoTime() < end) {
                consumer.poll(Scenario.POLL);
            }
            double rate = (exchanged(consumer) - before) / IDLE_SECONDS;
            return rate > 0 && rate < 2_000;
        });

        s.fill(s.partition(IDLE_PARTITIONS - 1), 1);
        s.note("then receives", () -> s.values(consumer, 1));
        Scenario.get(s.admin().deleteTopics(List.of(s.name)).all());
    }

    private static double exchanged(KafkaConsumer<String, String> consumer) {
        Set<String> names = Set.of("incoming-byte-total", "outgoing-byte-total");
        return consumer.metrics().entrySet().stream()
                .filter(metric -> metric.getKey().group().equals("consumer-metrics") && names.contains(metric.getKey().name()))
                .mapToDouble(metric -> (Double) metric.getValue().metricValue())
                .sum();
    }

    /** The field that lists partition 0 of the scenario's topic. */
    private static String topics(Scenario s, Uuid id, long offset) {
        return "topics: [{topic: '%s', topicId: '%s', partitions: [{fetchOffset: %d, partitionMaxBytes: 100000}]}]"
                .formatted(s.name, id, offset);
    }

    private static String show(JsonNode response) {
        return Requests.error(response) + ", session " + (response.get("sessionId").asInt() != 0)
                + ", high watermarks " + response.findValues("highWatermark");
    }

    /** The version "other" identifies topics in the other way. */
    private static void session(Scenario s, int version, int other) throws Exception {
        s.topic(1);
        Uuid id = Versions.topicId(s);
        Wire wire = s.leader(s.name);
        JsonNode opened = wire.send("Fetch", version, "{sessionEpoch: 0, %s}", topics(s, id, 0));
        s.note("opened", () -> show(opened));

        String next = "{sessionId: " + opened.get("sessionId") + ", sessionEpoch: %d, %s}", none = "topics: []";
        s.note("idle", () -> show(wire.send("Fetch", version, next, 1, none)));
        s.note("repeated epoch", () -> show(wire.send("Fetch", version, next, 1, none)));
        s.note("other kind of topic key", () -> show(wire.send("Fetch", other, next, 2, none)));

        s.fill(s.partition(0), 1);
        s.note("new record", () -> show(wire.send("Fetch", version, next, 2, none)) + " " + Versions.fetched(wire));
        s.note("caught up", () -> show(wire.send("Fetch", version, next, 3, topics(s, id, 1))));

        String forget = "forgottenTopicsData: [{topic: '%s', topicId: '%s', partitions: [0]}]".formatted(s.name, id);
        s.note("last partition forgotten", () -> show(wire.send("Fetch", version, next, 4, forget)));
        s.note("afterwards", () -> show(wire.send("Fetch", version, next, 5, none)));
    }

    private static void unknownTopicId(Scenario s) throws Exception {
        Wire wire = s.broker(1);
        Uuid id = Uuid.randomUuid();
        var record = new SimpleRecord(System.currentTimeMillis(), "v".getBytes(StandardCharsets.UTF_8));
        String records = Wire.base64(MemoryRecords.withRecords(Compression.NONE, record).buffer());
        String produce = "{acks: -1, timeoutMs: 60000, topicData: [{topicId: '%s', partitionData: [{records: '%s'}]}]}";
        s.note("Fetch", () -> Requests.error(wire.send("Fetch", 17, "{%s}", topics(s, id, 0))));
        s.note("Produce", () -> Requests.error(wire.send("Produce", 13, produce, id, records)));
    }

    private static void zone(Scenario s) throws Exception {
        s.topic(1);
        s.fill(s.partition(0), 1);
        Uuid id = Versions.topicId(s);
        int leaderId = s.describe(s.name).partitions().get(0).leader().id(), followerId = leaderId % 3 + 1;
        Wire leader = s.broker(leaderId), follower = s.broker(followerId);
        String request = "{rackId: 'zone-%d', %s}", field = "preferredReadReplica";

        s.settle("the leader names the follower", "true",
                () -> leader.send("Fetch", 17, request, followerId, topics(s, id, 0)).findValue(field).asInt() == followerId);
        s.note("and returns no records", () -> Versions.fetched(leader));
        s.note("in the leader's zone", () -> leader.send("Fetch", 17, request, leaderId, topics(s, id, 0)).findValue(field));
        s.note("in a zone without replicas", () -> leader.send("Fetch", 17, request, 9, topics(s, id, 0)).findValue(field));
        s.settle("at the follower's end", "NONE, session false, high watermarks [1]",
                () -> show(follower.send("Fetch", 17, request, followerId, topics(s, id, 1))));

        var consumer = s.consumer("client.rack=zone-" + followerId);
        consumer.assign(Set.of(s.partition(0)));
        s.note("a consumer reads", () -> s.values(consumer, 1));
        s.fill(s.partition(0), 2);
        s.note("and follows", () -> s.values(consumer, 2));
        s.note("from the follower", () -> consumer.metrics().entrySet().stream().anyMatch(metric ->
                metric.getKey().name().equals("preferred-read-replica") && metric.getValue().metricValue().equals(followerId)));
    }
}
