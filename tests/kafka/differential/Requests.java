import com.fasterxml.jackson.databind.JsonNode;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.Subscription;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.consumer.internals.ConsumerProtocol;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;

/** Scenarios of single requests, for rules that a client library hides or never breaks. */
final class Requests {
    static void register(Differential all) {
        for (String type : List.of("consumer", "connect")) {
            all.add("requests.generations-" + type, s -> generations(s, type));
            all.add("requests.rebalance-timeout-" + type, s -> eviction(s, type, 300_000, 3_000));
            all.add("requests.session-timeout-" + type, s -> eviction(s, type, 6_000, 300_000));
        }
        all.add("requests.short-subscription", Requests::shortSubscription);
        all.add("requests.member-epochs", Requests::memberEpochs);
        all.add("requests.sequences", Requests::sequences);
        all.add("requests.leader-epochs", Requests::leaderEpochs);
        all.add("requests.wrong-broker", Requests::wrongBroker);
        all.add("requests.min-bytes", Requests::minBytes);
    }

    /** The first error in a response. */
    static Errors error(JsonNode response) {
        var codes = response.findValues("errorCode").stream().map(JsonNode::shortValue);
        return Errors.forCode(codes.filter(code -> code != 0).findFirst().orElse((short) 0));
    }

    static String subscription(String topic) {
        return Wire.base64(ConsumerProtocol.serializeSubscription(new Subscription(List.of(topic))));
    }

    static String join(Scenario s, String type, int sessionMs, int rebalanceMs) {
        return "{groupId: '%s', sessionTimeoutMs: %d, rebalanceTimeoutMs: %d, memberId: '%%s', protocolType: '%s', "
                .formatted(s.name, sessionMs, rebalanceMs, type)
                + "protocols: [{name: 'range', metadata: '%s'}]}".formatted(subscription(s.name));
    }

    private static Errors commit(Scenario s, Wire wire, int version, String member, int generation, int partition) throws Exception {
        return error(wire.send("OffsetCommit", version, """
                {groupId: '%s', memberId: '%s', generationIdOrMemberEpoch: %d,
                 topics: [{name: '%1$s', partitions: [{partitionIndex: %d}]}]}""", s.name, member, generation, partition));
    }

    private static void generations(Scenario s, String type) throws Exception {
        s.topic(1);
        Wire wire = s.coordinator(s.name);
        String join = join(s, type, 300_000, 300_000);
        JsonNode first = wire.send("JoinGroup", 5, join, "");
        s.note("join without an id", () -> error(first));
        String member = first.get("memberId").asText();
        int generation = wire.send("JoinGroup", 5, join, member).get("generationId").asInt();
        String request = "{groupId: '%s', memberId: '%s', generationId: %d}";
        s.note("sync", () -> error(wire.send("SyncGroup", 3, request, s.name, member, generation)));
        for (String api : List.of("Heartbeat", "SyncGroup")) {
            s.note(api + " of another generation", () -> error(wire.send(api, 3, request, s.name, member, generation + 1)));
            s.note(api + " of an unknown member", () -> error(wire.send(api, 3, request, s.name, "unknown", generation)));
        }
        s.note("commit", () -> commit(s, wire, 7, member, generation, 0));
        s.note("commit of an older generation", () -> commit(s, wire, 7, member, generation - 1, 0));
        s.note("commit of a newer generation", () -> commit(s, wire, 7, member, generation + 1, 0));
        s.note("commit of an unknown member", () -> commit(s, wire, 7, "unknown", generation, 0));
        s.note("commit without a member", () -> commit(s, wire, 7, "", -1, 0));
        s.note("commit of an unknown partition", () -> commit(s, wire, 7, member, generation, 5));
        s.note("join of another protocol type", () -> error(wire.send("JoinGroup", 3, join(s, "other", 300_000, 300_000), "")));
        s.note("join without a group", () -> error(wire.send("JoinGroup", 3, join.replace("'" + s.name + "'", "''"), "")));
        s.note("leave of an unknown member", () -> error(wire.send("LeaveGroup", 2, "{groupId: '%s', memberId: 'unknown'}", s.name)));
        s.note("leave", () -> error(wire.send("LeaveGroup", 2, "{groupId: '%s', memberId: '%s'}", s.name, member)));
        s.note("heartbeat after leaving", () -> error(wire.send("Heartbeat", 3, request, s.name, member, generation)));
    }

    /** A member that does not join again is removed after the shorter timeout. The longer one exceeds the scenario's deadline. */
    private static void eviction(Scenario s, String type, int sessionMs, int rebalanceMs) throws Exception {
        s.topic(2);
        Wire stuck = s.coordinator(s.name), other = s.coordinator(s.name);
        String request = "{groupId: '%s', memberId: %s, generationId: %s}";
        JsonNode first = stuck.send("JoinGroup", 3, join(s, type, sessionMs, rebalanceMs), "");
        stuck.send("SyncGroup", 2, request, s.name, first.get("memberId"), first.get("generationId"));
        JsonNode second = other.send("JoinGroup", 3, join(s, type, 300_000, rebalanceMs), "");
        s.note("second join", () -> error(second));
        other.send("SyncGroup", 2, request, s.name, second.get("memberId"), second.get("generationId"));
        Callable<Errors> heartbeat =
                () -> error(stuck.send("Heartbeat", 2, request, s.name, first.get("memberId"), first.get("generationId")));
        Callable<Boolean> removed =
                () -> !other.send("DescribeGroups", 4, "{groups: ['%s']}", s.name).findValues("memberId").contains(first.get("memberId"));
        // Heartbeats extend the session, but not the rebalance timeout.
        s.await("the timeout passes", rebalanceMs < sessionMs ? () -> heartbeat.call() == Errors.UNKNOWN_MEMBER_ID : removed);
        s.note("the first is removed", removed);
        s.note("its heartbeat", heartbeat);
    }

    /** segmentio/kafka-go labels its subscription as version 1, but omits the owned partitions that this version adds. */
    private static void shortSubscription(Scenario s) throws Exception {
        s.topic(1);
        var bytes = ConsumerProtocol.serializeSubscription(new Subscription(List.of(s.name)), (short) 0).putShort(0, (short) 1);
        String join = join(s, "consumer", 30_000, 30_000).replace(subscription(s.name), Wire.base64(bytes));
        s.note("join", () -> error(s.coordinator(s.name).send("JoinGroup", 2, join, "")));
    }

    private static void memberEpochs(Scenario s) throws Exception {
        s.topic(1);
        Wire wire = s.coordinator(s.name);
        int epoch = GroupVersions.joinConsumerGroup(s, wire, 1, s.name).get("memberEpoch").asInt();
        String beat = "{groupId: '%s', memberId: '%s', memberEpoch: %d}", api = "ConsumerGroupHeartbeat", member = GroupVersions.MEMBER;
        s.note("commit", () -> commit(s, wire, 9, member, epoch, 0));
        s.note("commit of a newer epoch", () -> commit(s, wire, 9, member, epoch + 1, 0));
        s.note("commit of an unknown member", () -> commit(s, wire, 9, "unknown", epoch, 0));
        s.note("heartbeat of an unknown member", () -> error(wire.send(api, 1, beat, s.name, "unknown", epoch)));
        s.note("join without a subscription", () -> error(wire.send(api, 1, beat, s.name, "other", 0)));
        s.note("heartbeat without a member id", () -> error(wire.send(api, 1, beat, s.name, "", epoch)));
        s.note("heartbeat of a newer epoch", () -> error(wire.send(api, 1, beat, s.name, member, epoch + 1)));
    }

    private static void sequences(Scenario s) throws Exception {
        s.topic(2);
        Wire wire = s.leader(s.name);
        long id = Versions.producerId(s, wire, 4).get("producerId").asLong();
        List<String> steps = List.of("first 0 0", "next 0 1", "repeated 0 0", "gap 0 5", "new-epoch-not-at-zero 1 3",
                "new-epoch 1 0", "old-epoch 0 2");
        for (String step : steps) {
            String[] words = step.split(" ");
            s.note(words[0], () -> produce(s, wire, id, Short.parseShort(words[1]), Integer.parseInt(words[2])));
        }
        long other = Versions.producerId(s, wire, 4).get("producerId").asLong();
        s.note("unknown-producer-not-at-zero", () -> produce(s, wire, other, (short) 0, 7));
    }

    private static String produce(Scenario s, Wire wire, long id, short epoch, int sequence) throws Exception {
        var record = new SimpleRecord(System.currentTimeMillis(), "v".getBytes(StandardCharsets.UTF_8));
        var records = MemoryRecords.withIdempotentRecords(Compression.NONE, id, epoch, sequence, record);
        JsonNode response = wire.send("Produce", 9, """
                {acks: -1, timeoutMs: 60000, topicData: [{name: '%s', partitionData: [{records: '%s'}]}]}""",
                s.name, Wire.base64(records.buffer()));
        return error(response) + " " + response.findValue("baseOffset");
    }

    private static String listOffsets(Scenario s, int partition, int epoch) {
        return "{replicaId: -1, topics: [{name: '%s', partitions: [{partitionIndex: %d, currentLeaderEpoch: %d, timestamp: -1}]}]}"
                .formatted(s.name, partition, epoch);
    }

    private static String fetch(Scenario s, int epoch, long offset, int minBytes, int waitMs) {
        return """
                {maxWaitMs: %d, minBytes: %d, topics: [{topic: '%s',
                 partitions: [{currentLeaderEpoch: %d, fetchOffset: %d, partitionMaxBytes: 1000000}]}]}"""
                .formatted(waitMs, minBytes, s.name, epoch, offset);
    }

    private static void leaderEpochs(Scenario s) throws Exception {
        s.topic(1);
        s.fill(s.partition(0), 2);
        Wire wire = s.leader(s.name);
        int epoch = Versions.leaderEpoch(s, wire);
        s.note("ListOffsets returns the epoch",
                () -> wire.send("ListOffsets", 5, listOffsets(s, 0, epoch)).findValue("leaderEpoch").asInt() == epoch);
        s.note("ListOffsets of a newer epoch", () -> error(wire.send("ListOffsets", 5, listOffsets(s, 0, epoch + 1))));
        s.note("ListOffsets of an unknown partition", () -> error(wire.send("ListOffsets", 5, listOffsets(s, 5, -1))));
        s.note("Fetch of a newer epoch", () -> error(wire.send("Fetch", 11, fetch(s, epoch + 1, 0, 0, 0))));
        s.note("Fetch beyond the end", () -> error(wire.send("Fetch", 11, fetch(s, epoch, 100, 0, 0))));
    }

    /** A broker may serve a request for another broker, but its error must not look like a result. */
    private static void wrongBroker(Scenario s) throws Exception {
        s.topic(1);
        s.fill(s.partition(0), 2);
        Scenario.get(s.admin().alterConsumerGroupOffsets(s.name, Map.of(s.partition(0), new OffsetAndMetadata(1))).all());
        Wire wire = s.broker(s.coordinatorId(s.name) % 3 + 1);
        for (int version : new int[] {1, 2, 7}) {
            JsonNode found = wire.send("OffsetFetch", version, "{groupId: '%s', topics: [{name: '%1$s', partitionIndexes: [0]}]}", s.name);
            s.note("OffsetFetch " + version + " returns the offset or an error",
                    () -> error(found) == Errors.NOT_COORDINATOR || found.findValue("committedOffset").asInt() == 1);
        }
        Wire follower = s.broker(s.describe(s.name).partitions().get(0).leader().id() % 3 + 1);
        s.note("ListOffsets", () -> error(follower.send("ListOffsets", 5, listOffsets(s, 0, -1))));
        s.note("Produce", () -> produce(s, follower, -1, (short) -1, -1));
    }

    private static void minBytes(Scenario s) throws Exception {
        s.topic(1);
        s.fill(s.partition(0), 1);
        Wire wire = s.leader(s.name);
        long start = System.nanoTime();
        wire.send("Fetch", 11, fetch(s, -1, 0, 10_000, 1_000));
        // A lower bound, which a slow machine cannot break.
        s.note("waits for more", () -> System.nanoTime() - start > 900_000_000L);
        s.note("then returns what there is", () -> Versions.fetched(wire).size());
        wire.write("Fetch", 11, fetch(s, -1, 0, 10_000, 600_000));
        s.send(List.of(new ProducerRecord<>(s.name, "x".repeat(20_000))));
        wire.read();
        s.note("returns once there is enough", () -> Versions.fetched(wire).size());
    }
}
