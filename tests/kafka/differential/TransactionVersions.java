import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.Map;
import org.apache.kafka.common.protocol.Errors;

/** The cases of {@link Versions} for the APIs of transactions. */
final class TransactionVersions {
    static void register(Map<String, Versions.Case> cases) {
        cases.put("AddPartitionsToTxn", TransactionVersions::addPartitions);
        cases.put("AddOffsetsToTxn", (s, version) -> offsets(s, version, version, 3));
        cases.put("TxnOffsetCommit", (s, version) -> offsets(s, version, 3, version));
        cases.put("EndTxn", TransactionVersions::end);
        cases.put("WriteTxnMarkers", TransactionVersions::writeMarkers);
        cases.put("DescribeProducers", TransactionVersions::describeProducers);
        cases.put("DescribeTransactions", TransactionVersions::describe);
        cases.put("ListTransactions", TransactionVersions::list);
    }

    static void initProducerId(Scenario s, int version) throws Exception {
        var producer = new WireTransactor(s, s.name + version);
        producer.adopt(producer.coordinator.expect(producer.init(version, -1, -1), "{producerEpoch: 0}"));
        producer.coordinator.expect(producer.init(version, -1, -1), "{producerId: %d, producerEpoch: 1}", producer.id);
    }

    private static void addPartitions(Scenario s, int version) throws Exception {
        var producer = WireTransactor.initialized(s, s.name + version);
        producer.coordinator.expect(producer.add(version, "[0]"), "{resultsByTopicV3AndBelow: %s, resultsByTransaction: [{topicResults: %1$s}]}",
                "[{name: '%s', resultsByPartition: [{partitionIndex: 0, partitionErrorCode: 0}]}]".formatted(s.name));
        Versions.equal(Transactions.describe(s, producer.name).topicPartitions(), List.of(s.partition(0)));
    }

    private static void offsets(Scenario s, int version, int addVersion, int commitVersion) throws Exception {
        var producer = WireTransactor.initialized(s, s.name + version);
        Wire group = s.coordinator(producer.name);
        // Version 5 adds the group itself.
        if (commitVersion < 5) {
            producer.coordinator.expect(producer.addOffsets(addVersion), "{throttleTimeMs: 0}");
        }
        group.expect(producer.commitOffset(group, commitVersion, 2), "{topics: [{name: '%s', partitions: [{partitionIndex: 0}]}]}", s.name);
        Versions.equal(Requests.error(producer.fetchOffset(group, true)), Errors.UNSTABLE_OFFSET_COMMIT);
        producer.coordinator.expect(producer.end(commitVersion < 5 ? 3 : 5, true), "{}");
        producer.awaitState("CompleteCommit");
        group.expect(producer.fetchOffset(group, true), "{topics: [{partitions: [{committedOffset: 2, metadata: 'm'}]}]}");
    }

    private static void end(Scenario s, int version) throws Exception {
        var producer = WireTransactor.initialized(s, s.name + version);
        long offset = producer.begin(0);
        producer.coordinator.expect(producer.end(version, true), "{producerId: %d, producerEpoch: 1}", producer.id);
        producer.awaitState("CompleteCommit");
        Versions.equal(Transactions.ends(s, 0), List.of(offset + 2, offset + 2));
    }

    private static void writeMarkers(Scenario s, int version) throws Exception {
        var producer = WireTransactor.initialized(s, s.name + version);
        long offset = producer.begin(0);
        JsonNode response = producer.leader.send("WriteTxnMarkers", version,
                "{markers: [{producerId: %d, topics: [{name: '%s', partitionIndexes: [0]}]}]}", producer.id, s.name);
        producer.leader.expect(response, "{markers: [{producerId: %d, topics: [{name: '%s', partitions: [{partitionIndex: 0}]}]}]}",
                producer.id, s.name);
        s.await("the transaction has ended", () -> Transactions.ends(s, 0).equals(List.of(offset + 2, offset + 2)));
    }

    private static JsonNode only(JsonNode response, long producerId) {
        var found = response.findParents("producerId").stream().filter(one -> one.get("producerId").asLong() == producerId).toList();
        Versions.equal(found.size(), 1);
        return found.get(0);
    }

    private static void describeProducers(Scenario s, int version) throws Exception {
        var producer = WireTransactor.initialized(s, s.name + version);
        long offset = producer.begin(0);
        JsonNode response = producer.leader.send("DescribeProducers", version, "{topics: [{name: '%s', partitionIndexes: [0, 7]}]}", s.name);
        producer.leader.expect(response, "{topics: [{name: '%s', partitions: [{partitionIndex: 0}, {partitionIndex: 7, errorCode: 3}]}]}", s.name);
        producer.leader.expect(only(response, producer.id), "{producerEpoch: 0, lastSequence: 0, currentTxnStartOffset: %d}", offset);
    }

    private static void describe(Scenario s, int version) throws Exception {
        var producer = WireTransactor.initialized(s, s.name + version);
        producer.begin(0);
        producer.coordinator.expect(producer.coordinator.send("DescribeTransactions", version, "{transactionalIds: ['%s']}", producer.name), """
                {transactionStates: [{transactionalId: '%s', transactionState: 'Ongoing', transactionTimeoutMs: 600000, producerId: %d,
                 producerEpoch: 0, topics: [{topic: '%s', partitions: [0]}]}]}""", producer.name, producer.id, s.name);
    }

    private static void list(Scenario s, int version) throws Exception {
        var producer = WireTransactor.initialized(s, s.name + version);
        producer.begin(0);
        JsonNode response = producer.send(producer.coordinator, "ListTransactions", version, "{stateFilters: ['Ongoing', 'Other']}");
        producer.coordinator.expect(response, "{unknownStateFilters: ['Other']}");
        producer.coordinator.expect(only(response, producer.id), "{transactionalId: '%s', transactionState: 'Ongoing'}", producer.name);
    }
}
