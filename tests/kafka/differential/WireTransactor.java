import com.fasterxml.jackson.databind.JsonNode;
import java.util.Set;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;
import org.apache.kafka.common.utils.Utils;

/** A transactional producer that sends single requests. It writes to the first partition of the scenario's topic. */
final class WireTransactor {
    private static final Set<Errors> TRANSIENT = Set.of(Errors.CONCURRENT_TRANSACTIONS, Errors.COORDINATOR_LOAD_IN_PROGRESS,
            Errors.COORDINATOR_NOT_AVAILABLE, Errors.NOT_COORDINATOR, Errors.NOT_ENOUGH_REPLICAS);

    private final Scenario s;
    /** The transactional id, and the group of its offsets. */
    final String name;
    final Wire coordinator;
    final Wire leader;
    long id = -1;
    int epoch = -1;

    WireTransactor(Scenario s, String name) throws Exception {
        this.s = s;
        this.name = name;
        leader = s.leader(s.name);
        coordinator = s.broker(send(leader, "FindCoordinator", 3, "{key: '%s', keyType: 1}", name).get("nodeId").asInt());
    }

    static WireTransactor initialized(Scenario s, String name) throws Exception {
        WireTransactor created = new WireTransactor(s, name);
        created.adopt(created.coordinator.expect(created.init(4, -1, -1), "{}"));
        return created;
    }

    static Errors error(JsonNode response) {
        JsonNode code = response.findValue("partitionErrorCode");
        return code == null ? Requests.error(response) : Errors.forCode(code.shortValue());
    }

    /** Repeats a request for as long as a client would. */
    JsonNode send(Wire wire, String api, int version, String request, Object... arguments) throws Exception {
        JsonNode[] last = {null};
        s.await(api + " is served", () -> !TRANSIENT.contains(error(last[0] = wire.send(api, version, request, arguments))));
        return last[0];
    }

    JsonNode adopt(JsonNode response) {
        id = response.get("producerId").asLong();
        epoch = response.get("producerEpoch").asInt();
        return response;
    }

    private String identity() {
        return "transactionalId: '%s', producerId: %d, producerEpoch: %d".formatted(name, id, epoch);
    }

    JsonNode init(int version, long currentId, int currentEpoch) throws Exception {
        return send(coordinator, "InitProducerId", version,
                "{transactionalId: '%s', transactionTimeoutMs: 600000, producerId: %d, producerEpoch: %d}", name, currentId, currentEpoch);
    }

    JsonNode add(int version, String partitions) throws Exception {
        return send(coordinator, "AddPartitionsToTxn", version, """
                {v3AndBelowTransactionalId: '%s', v3AndBelowProducerId: %d, v3AndBelowProducerEpoch: %d, v3AndBelowTopics: %s,
                 transactions: [{%s, topics: %4$s}]}""",
                name, id, epoch, "[{name: '%s', partitions: %s}]".formatted(s.name, partitions), identity());
    }

    JsonNode produce(int version, int sequence) throws Exception {
        var record = new SimpleRecord(System.currentTimeMillis(), Utils.utf8("v"));
        return produce(version, MemoryRecords.withTransactionalRecords(Compression.NONE, id, (short) epoch, sequence, record));
    }

    JsonNode produce(int version, MemoryRecords records) throws Exception {
        return send(leader, "Produce", version,
                "{transactionalId: '%s', acks: -1, timeoutMs: 60000, topicData: [{name: '%s', partitionData: [{records: '%s'}]}]}",
                name, s.name, Wire.base64(records.buffer()));
    }

    /** Begins a transaction with one record, in version 1 of the protocol. Returns the record's offset. */
    long begin(int sequence) throws Exception {
        Versions.equal(error(add(3, "[0]")), Errors.NONE);
        return leader.expect(produce(9, sequence), "{responses: [{partitionResponses: [{}]}]}").findValue("baseOffset").asLong();
    }

    JsonNode addOffsets(int version) throws Exception {
        return send(coordinator, "AddOffsetsToTxn", version, "{%s, groupId: '%s'}", identity(), name);
    }

    JsonNode commitOffset(Wire group, int version, int offset) throws Exception {
        return send(group, "TxnOffsetCommit", version,
                "{%s, groupId: '%s', topics: [{name: '%s', topicId: '%s', partitions: [{committedOffset: %d, committedMetadata: 'm'}]}]}",
                identity(), name, s.name, s.describe(s.name).topicId(), offset);
    }

    JsonNode fetchOffset(Wire group, boolean stable) throws Exception {
        return group.send("OffsetFetch", 7, "{groupId: '%s', requireStable: %b, topics: [{name: '%s', partitionIndexes: [0]}]}",
                name, stable, s.name);
    }

    JsonNode end(int version, boolean commits) throws Exception {
        return send(coordinator, "EndTxn", version, "{%s, committed: %b}", identity(), commits);
    }

    /** Waits until the markers of the last transaction are written. */
    void awaitState(String state) throws Exception {
        s.await("the state is " + state, () -> Transactions.describe(s, name).state().toString().equals(state));
    }
}
