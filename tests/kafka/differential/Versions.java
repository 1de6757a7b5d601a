import com.fasterxml.jackson.databind.JsonNode;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.TreeMap;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.message.ApiMessageType;
import org.apache.kafka.common.message.FetchResponseData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;
import org.apache.kafka.common.utils.Utils;

/**
 * Sends a request in every version of every API that the broker advertises, and checks the response.
 * The cases also run against Kafka when its results are recorded, which shows that they expect the right thing.
 */
final class Versions {
    /** Kafka advertises more APIs than there are cases. */
    static final boolean REFERENCE = Boolean.getBoolean("reference");
    private static final String LOGIN = "\0any\0secret";

    interface Case {
        void run(Scenario scenario, int version) throws Exception;
    }

    /** Each case has a topic with one partition, which holds three records at first. */
    static void register(Differential all) {
        Map<String, Case> cases = new LinkedHashMap<>();
        GroupVersions.register(cases);
        ShareRequests.register(cases);
        AdminVersions.register(cases);
        TransactionVersions.register(cases);
        cases.put("Produce", Versions::produce);
        cases.put("Fetch", Versions::fetch);
        cases.put("ListOffsets", Versions::listOffsets);
        cases.put("Metadata", Versions::metadata);
        cases.put("OffsetForLeaderEpoch", Versions::offsetForLeaderEpoch);
        cases.put("InitProducerId", Versions::initProducerId);
        cases.put("ApiVersions", Versions::apiVersions);
        cases.put("SaslHandshake", Versions::saslHandshake);
        cases.put("SaslAuthenticate", (s, version) -> login(s, 1, version));
        cases.forEach((api, test) -> all.add("versions." + api, s -> run(s, Wire.type(api), test)));
        all.add("versions.coverage", s -> coverage(s, cases.keySet()));
    }

    private static void coverage(Scenario s, Set<String> cases) throws Exception {
        String manual = Files.readString(Path.of(System.getProperty("manual")));
        List<String> untested = new ArrayList<>(), undocumented = new ArrayList<>();
        for (JsonNode range : REFERENCE ? List.<JsonNode>of() : advertised(s).values()) {
            String api = ApiMessageType.fromApiKey(range.get("apiKey").shortValue()).name;
            int first = api.equals("Produce") ? 3 : range.get("minVersion").asInt(), last = range.get("maxVersion").asInt();
            String entry = api + " " + (first == last ? first : first + "-" + last);
            if (!cases.contains(api)) {
                untested.add(api);
            }
            if (!manual.contains(" " + entry + ",") && !manual.contains(" " + entry + " |")) {
                undocumented.add(entry);
            }
        }
        s.note("advertised without a case", () -> untested);
        s.note("advertised but not in the manual", () -> undocumented);
    }

    private static Map<Short, JsonNode> advertised(Scenario s) throws Exception {
        Map<Short, JsonNode> found = new TreeMap<>();
        s.broker(1).send("ApiVersions", 0, "{}").get("apiKeys").forEach(api -> found.put(api.get("apiKey").shortValue(), api));
        return found;
    }

    private static void run(Scenario s, ApiMessageType api, Case test) throws Exception {
        JsonNode range = advertised(s).get(api.apiKey());
        require(range != null, "not advertised");
        s.topic(1);
        s.fill(s.partition(0), 3);
        for (int next = range.get("minVersion").asInt(); next <= range.get("maxVersion").asInt(); next++) {
            int version = next;
            String outcome = s.outcome(() -> {
                if (api == ApiMessageType.PRODUCE && version < api.lowestSupportedVersion()) {
                    return removedProduce(s, version);
                }
                require(version >= api.lowestSupportedVersion() && version <= api.highestSupportedVersion(true), "not in Kafka 4.2");
                test.run(s, version);
                return "ok";
            });
            // The two systems advertise different versions, so only failures are reported.
            if (!outcome.equals("ok")) {
                s.note("version " + version, () -> outcome);
            }
        }
    }

    /** Both systems advertise Produce 0 to 2 and close the connection: librdkafka compresses only if it sees version 0. */
    private static String removedProduce(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        // A header without a client id, acks 1, a timeout and no topics.
        wire.writeFrame(ByteBuffer.allocate(20).putShort((short) 0).putShort((short) version).putInt(1).putShort((short) -1)
                .putShort((short) 1).putInt(1_000).putInt(0).array());
        equal(s.outcome(wire::readFrame), "EOFException");
        return "ok";
    }

    static void require(boolean condition, String otherwise) {
        if (!condition) {
            throw new AssertionError(otherwise);
        }
    }

    static void equal(Object found, Object expected) {
        require(Objects.equals(String.valueOf(found), String.valueOf(expected)), "found " + found + ", not " + expected);
    }

    static Uuid topicId(Scenario s) throws Exception {
        return s.describe(s.name).topicId();
    }

    static int port(Scenario s, int broker) {
        return Integer.parseInt(s.brokers.split(",")[broker - 1].split(":")[1]);
    }

    static void checkBrokers(Scenario s, JsonNode brokers, String idField) {
        equal(Scenario.sorted(brokers.findValues(idField)), List.of(1, 2, 3));
        for (JsonNode broker : brokers) {
            equal(broker.get("host").asText() + ":" + broker.get("port"), "127.0.0.1:" + port(s, broker.get(idField).asInt()));
        }
    }

    static int leaderEpoch(Scenario s, Wire wire) throws Exception {
        return wire.send("Metadata", 9, "{topics: [{name: '%s'}]}", s.name).findValue("leaderEpoch").asInt();
    }

    /** The records of the last response, a Fetch of one partition, as "offset:value". */
    static List<String> fetched(Wire wire) {
        var records = (MemoryRecords) ((FetchResponseData) wire.response).responses().get(0).partitions().get(0).records();
        List<String> found = new ArrayList<>();
        for (var batch : records.batches()) {
            batch.ensureValid();
            batch.forEach(record -> found.add(record.offset() + ":" + Utils.utf8(record.value())));
        }
        return found;
    }

    /** Kafka asks for a retry until it has reserved a block of ids. */
    static JsonNode producerId(Scenario s, Wire wire, int version) throws Exception {
        String request = "{transactionalId: null, transactionTimeoutMs: 60000}";
        s.await("ids are available", () -> Requests.error(wire.send("InitProducerId", version, request)) == Errors.NONE);
        return wire.send("InitProducerId", version, request);
    }

    private static void produce(Scenario s, int version) throws Exception {
        Wire wire = s.leader(s.name);
        long end = s.offset(s.partition(0), OffsetSpec.latest());
        var record = new SimpleRecord(System.currentTimeMillis(), Utils.utf8("v" + version));
        JsonNode response = wire.send("Produce", version, """
                {acks: -1, timeoutMs: 60000, topicData: [{name: '%s', topicId: '%s', partitionData: [{records: '%s'}]}]}""",
                s.name, topicId(s), Wire.base64(MemoryRecords.withRecords(Compression.NONE, record).buffer()));
        wire.expect(response, """
                {throttleTimeMs: 0, responses: [{name: '%s', topicId: '%s', partitionResponses:
                 [{index: 0, baseOffset: %d, logAppendTimeMs: -1, logStartOffset: 0, recordErrors: [], errorMessage: null}]}]}""",
                s.name, topicId(s), end);
        wire.send("Fetch", 4, "{topics: [{topic: '%s', partitions: [{fetchOffset: %d, partitionMaxBytes: 100000}]}]}", s.name, end);
        require(fetched(wire).contains(end + ":v" + version), "the record is not stored");
    }

    private static void fetch(Scenario s, int version) throws Exception {
        Wire wire = s.leader(s.name);
        JsonNode response = wire.send("Fetch", version, """
                {maxWaitMs: 60000, minBytes: 1, topics: [{topic: '%s', topicId: '%s', partitions: [{partitionMaxBytes: 100000}]}]}""",
                s.name, topicId(s));
        wire.expect(response, """
                {sessionId: 0, responses: [{topic: '%s', topicId: '%s', partitions:
                 [{partitionIndex: 0, highWatermark: 3, lastStableOffset: 3, logStartOffset: 0, preferredReadReplica: -1}]}]}""",
                s.name, topicId(s));
        equal(fetched(wire), List.of("0:0", "1:1", "2:2"));
    }

    private static void listOffsets(Scenario s, int version) throws Exception {
        Wire wire = s.leader(s.name);
        int epoch = leaderEpoch(s, wire);
        // Version 8 adds -4, the start of the local log.
        for (int[] pair : version < 8 ? new int[][] {{-1, 3}, {-2, 0}} : new int[][] {{-1, 3}, {-2, 0}, {-4, 0}}) {
            JsonNode response = wire.send("ListOffsets", version,
                    "{replicaId: -1, timeoutMs: 60000, topics: [{name: '%s', partitions: [{timestamp: %d}]}]}", s.name, pair[0]);
            wire.expect(response, "{topics: [{name: '%s', partitions: [{partitionIndex: 0, timestamp: -1, offset: %d, leaderEpoch: %d}]}]}",
                    s.name, pair[1], epoch);
        }
    }

    private static void metadata(Scenario s, int version) throws Exception {
        Wire wire = s.broker(2);
        var partition = s.describe(s.name).partitions().get(0);
        JsonNode response = wire.expect(wire.send("Metadata", version, "{topics: [{name: '%s'}]}", s.name), """
                {topics: [{name: '%s', topicId: '%s', isInternal: false,
                 partitions: [{partitionIndex: 0, leaderId: %d, replicaNodes: %s, offlineReplicas: []}]}]}""",
                s.name, topicId(s), partition.leader().id(), partition.replicas().stream().map(node -> node.id()).toList());
        checkBrokers(s, response.get("brokers"), "nodeId");
        // Version 0 has no null list.
        JsonNode all = wire.send("Metadata", version, version == 0 ? "{topics: []}" : "{topics: null}");
        require(all.findValuesAsText("name").contains(s.name), "the list of all topics lacks the topic");
    }

    private static void offsetForLeaderEpoch(Scenario s, int version) throws Exception {
        Wire wire = s.leader(s.name);
        int epoch = leaderEpoch(s, wire);
        JsonNode response = wire.send("OffsetForLeaderEpoch", version,
                "{replicaId: -1, topics: [{topic: '%s', partitions: [{currentLeaderEpoch: %d, leaderEpoch: %2$d}]}]}", s.name, epoch);
        wire.expect(response, "{topics: [{topic: '%s', partitions: [{partition: 0, leaderEpoch: %d, endOffset: 3}]}]}", s.name, epoch);
    }

    private static void initProducerId(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        long first = wire.expect(producerId(s, wire, version), "{producerEpoch: 0}").get("producerId").asLong();
        require(first >= 0 && first != producerId(s, wire, version).get("producerId").asLong(), "the id is not new");
        TransactionVersions.initProducerId(s, version);
    }

    private static void apiVersions(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        JsonNode response = wire.send("ApiVersions", version, "{clientSoftwareName: 'test', clientSoftwareVersion: '1'}");
        wire.expect(response, "{throttleTimeMs: 0}");
        equal(Scenario.sorted(response.findValues("apiKey")), Scenario.sorted(advertised(s).keySet()));
    }

    /** Kafka speaks SASL only on a port that is configured for it. */
    private static Wire saslPort(Scenario s) throws Exception {
        return s.connect(System.getProperty("sasl"));
    }

    private static void saslHandshake(Scenario s, int version) throws Exception {
        Wire wire = saslPort(s);
        JsonNode refusal = wire.expect(wire.send("SaslHandshake", version, "{mechanism: 'UNKNOWN'}"), "{errorCode: 33}");
        require(refusal.get("mechanisms").toString().contains("PLAIN"), "PLAIN is not offered");
        login(s, version, 0);
    }

    private static void login(Scenario s, int handshake, int authenticate) throws Exception {
        Wire wire = saslPort(s);
        byte[] login = LOGIN.getBytes(StandardCharsets.UTF_8);
        wire.expect(wire.send("SaslHandshake", handshake, "{mechanism: 'PLAIN'}"), "{}");
        if (handshake == 0) {
            wire.writeFrame(login);
            equal(wire.readFrame().length, 0);
        } else {
            JsonNode response = wire.send("SaslAuthenticate", authenticate, "{authBytes: '%s'}", Wire.base64(ByteBuffer.wrap(login)));
            wire.expect(response, "{authBytes: '', sessionLifetimeMs: 0}");
        }
        wire.expect(wire.send("Metadata", 1, "{topics: [{name: '%s'}]}", s.name), "{topics: [{name: '%s'}]}", s.name);
    }
}
