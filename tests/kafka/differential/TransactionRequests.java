import com.fasterxml.jackson.databind.JsonNode;
import java.util.concurrent.Callable;
import org.apache.kafka.common.compress.Compression;
import org.apache.kafka.common.record.internal.ControlRecordType;
import org.apache.kafka.common.record.internal.EndTransactionMarker;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.record.internal.SimpleRecord;
import org.apache.kafka.common.utils.Utils;

/** Scenarios of transactional requests that are repeated, late or out of order. */
final class TransactionRequests {
    static void register(Differential all) {
        all.add("transactions.requests-version-1", TransactionRequests::version1);
        all.add("transactions.requests-version-2", TransactionRequests::version2);
        all.add("transactions.requests-epochs", TransactionRequests::epochs);
    }

    private static void note(Scenario s, String key, Callable<JsonNode> request) {
        s.note(key, () -> {
            JsonNode response = request.call();
            JsonNode detail = response.has("producerEpoch") ? response.get("producerEpoch") : response.findValue("baseOffset");
            return WireTransactor.error(response) + (detail == null || detail.asLong() < 0 ? "" : " " + detail);
        });
    }

    private static void version1(Scenario s) throws Exception {
        s.topic(1);
        var producer = WireTransactor.initialized(s, s.name);
        Wire group = s.coordinator(s.name);
        note(s, "commit without a transaction", () -> producer.end(3, true));
        note(s, "abort without a transaction", () -> producer.end(3, false));
        note(s, "produce without adding", () -> producer.produce(9, 0));
        note(s, "produce 11 without adding", () -> producer.produce(11, 0));
        note(s, "offsets without adding", () -> producer.commitOffset(group, 3, 1));
        s.note("add an unknown partition", () -> Scenario.sorted(producer.add(3, "[0, 7]").findValues("partitionErrorCode")));
        producer.begin(0);
        note(s, "repeated produce", () -> producer.produce(9, 0));
        var record = new SimpleRecord(System.currentTimeMillis(), Utils.utf8("v"));
        note(s, "a plain batch in a transaction",
                () -> producer.produce(9, MemoryRecords.withIdempotentRecords(Compression.NONE, producer.id, (short) 0, 1, record)));
        var marker = new EndTransactionMarker(ControlRecordType.COMMIT, 0);
        note(s, "a marker from a client", () -> producer.produce(9, MemoryRecords.withEndTransactionMarker(producer.id, (short) 0, marker)));
        note(s, "commit", () -> producer.end(3, true));
        producer.awaitState("CompleteCommit");
        note(s, "repeated commit", () -> producer.end(3, true));
        note(s, "abort after the commit", () -> producer.end(3, false));
        note(s, "late produce", () -> producer.produce(11, 1));
        s.note("the next transaction continues the sequence", () -> producer.begin(1));
        note(s, "abort", () -> producer.end(3, false));
        producer.awaitState("CompleteAbort");
        note(s, "commit after the abort", () -> producer.end(3, true));
        JsonNode fetched = producer.leader.send("Fetch", 11,
                "{isolationLevel: 1, topics: [{topic: '%s', partitions: [{partitionMaxBytes: 100000}]}]}", s.name);
        s.note("aborted transactions", () -> fetched.findValues("firstOffset"));
        s.note("last stable offset", () -> fetched.findValue("lastStableOffset"));
    }

    private static void version2(Scenario s) throws Exception {
        s.topic(1);
        var producer = WireTransactor.initialized(s, s.name);
        Wire group = s.coordinator(s.name);
        note(s, "commit without a transaction", () -> producer.end(5, true));
        note(s, "produce", () -> producer.produce(12, 0));
        note(s, "commit", () -> producer.end(5, true));
        producer.awaitState("CompleteCommit");
        note(s, "repeated commit", () -> producer.end(5, true));
        note(s, "abort after the commit", () -> producer.end(5, false));
        note(s, "late produce", () -> producer.produce(12, 1));
        note(s, "late offsets", () -> producer.commitOffset(group, 5, 1));
        producer.epoch = 1;
        note(s, "the next transaction does not continue the sequence", () -> producer.produce(12, 1));
        note(s, "it starts at 0", () -> producer.produce(12, 0));
        producer.epoch = 0;
        note(s, "late commit of the previous transaction", () -> producer.end(5, true));
        producer.epoch = 1;
        note(s, "abort", () -> producer.adopt(producer.end(5, false)));
        producer.awaitState("CompleteAbort");
        note(s, "abort without a transaction", () -> producer.end(5, false));
    }

    private static void epochs(Scenario s) throws Exception {
        s.topic(1);
        var producer = new WireTransactor(s, s.name);
        Wire group = s.coordinator(s.name);
        producer.id = producer.epoch = 0;
        note(s, "add with an unknown transactional id", () -> producer.add(3, "[0]"));
        note(s, "commit with an unknown transactional id", () -> producer.end(3, true));
        producer.adopt(producer.init(4, -1, -1));
        note(s, "a new epoch for the running producer", () -> producer.init(4, producer.id, 0));
        note(s, "the same request again", () -> producer.init(4, producer.id, 0));
        note(s, "a new producer", () -> producer.init(4, -1, -1));
        note(s, "a new epoch for the fenced one", () -> producer.init(4, producer.id, 1));
        note(s, "the same in version 3", () -> producer.init(3, producer.id, 1));
        for (int version : new int[] {1, 3}) {
            note(s, "fenced AddPartitionsToTxn " + version, () -> producer.add(version, "[0]"));
            note(s, "fenced AddOffsetsToTxn " + version, () -> producer.addOffsets(version));
            note(s, "fenced EndTxn " + version, () -> producer.end(version, true));
        }
        note(s, "fenced Produce", () -> producer.produce(9, 0));
        note(s, "fenced TxnOffsetCommit", () -> producer.commitOffset(group, 3, 1));
        producer.id++;
        note(s, "another producer id", () -> producer.add(3, "[0]"));
        note(s, "no timeout", () -> producer.coordinator.send("InitProducerId", 4, "{transactionalId: '%s'}", s.name));
        note(s, "an empty id", () -> producer.coordinator.send("InitProducerId", 4, "{transactionalId: '', transactionTimeoutMs: 1000}"));
    }
}
