import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.message.ShareFetchResponseData;
import org.apache.kafka.common.protocol.Errors;
import org.apache.kafka.common.record.internal.MemoryRecords;
import org.apache.kafka.common.utils.Utils;

/** A member of a share group that sends single requests, for the first partition of the scenario's topic. */
final class WireShareMember {
    static final int CLOSE_SESSION = -1;

    final String group;
    final String id = Uuid.randomUuid().toString();
    final Uuid topicId;
    final Wire coordinator;
    final Wire leader;
    int memberEpoch;
    /** The epoch of the session's next request. */
    int sessionEpoch;
    /** The heartbeat response that assigned the partition. */
    JsonNode assigned;

    private final Scenario s;
    private final int version;

    /** Joins the group. The version is that of ShareFetch and ShareAcknowledge. */
    WireShareMember(Scenario s, String group, int version) throws Exception {
        this.s = s;
        this.group = group;
        this.version = version;
        topicId = Versions.topicId(s);
        coordinator = s.broker(s.coordinatorId(group));
        leader = s.leader(s.name);

        s.await("the member has a partition", () -> {
            assigned = heartbeat(id, memberEpoch, memberEpoch == 0 ? "['" + s.name + "']" : "null");
            Errors error = Requests.error(assigned);
            if (error != Errors.NONE) {
                Versions.require(List.of(Errors.COORDINATOR_LOAD_IN_PROGRESS, Errors.COORDINATOR_NOT_AVAILABLE, Errors.NOT_COORDINATOR)
                        .contains(error), "the heartbeat has error " + error);
                return false;
            }
            memberEpoch = assigned.get("memberEpoch").asInt();
            return assigned.findValue("partitions") != null;
        });
    }

    JsonNode heartbeat(String member, int epoch, String topics) throws Exception {
        String request = "{groupId: '%s', memberId: '%s', memberEpoch: %d, subscribedTopicNames: %s}";
        return coordinator.send("ShareGroupHeartbeat", 1, request, group, member, epoch, topics);
    }

    void leave() throws Exception {
        coordinator.expect(heartbeat(id, -1, "null"), "{memberEpoch: -1}");
    }

    /** Sends ShareFetch or ShareAcknowledge. Each of the further fields ends with a comma. */
    JsonNode send(String api, int epoch, String fields, String batches) throws Exception {
        return leader.send(api, version, """
                {groupId: '%s', memberId: '%s', shareSessionEpoch: %d, %s
                 topics: [{topicId: '%s', partitions: [{partitionIndex: 0, acknowledgementBatches: [%s]}]}]}""",
                group, id, epoch, fields, topicId, batches);
    }

    JsonNode fetch(String batches) throws Exception {
        return send("ShareFetch", sessionEpoch++, "maxWaitMs: 100, minBytes: 1, maxRecords: 500, batchSize: 500,", batches);
    }

    Errors acknowledge(String batches) throws Exception {
        return Requests.error(send("ShareAcknowledge", sessionEpoch++, "", batches));
    }

    Errors renew(long offset) throws Exception {
        String batch = ShareRequests.batch(offset, offset, AcknowledgeType.RENEW);
        return Requests.error(send("ShareAcknowledge", sessionEpoch++, "isRenewAck: true,", batch));
    }

    /** Fetches until it has acquired at least this many records. */
    List<String> take(int count) throws Exception {
        List<String> found = new ArrayList<>();
        s.await(count + " records are acquired", () -> {
            fetch("");
            found.addAll(acquired());
            return found.size() >= count;
        });
        return Scenario.sorted(found);
    }

    /** The records that the last response, a ShareFetch, has acquired, as "value#delivery count". */
    List<String> acquired() {
        List<String> found = new ArrayList<>();
        for (var topic : ((ShareFetchResponseData) leader.response).responses()) {
            for (var partition : topic.partitions()) {
                Map<Long, String> values = new TreeMap<>();
                for (var batch : ((MemoryRecords) partition.records()).batches()) {
                    batch.ensureValid();
                    batch.forEach(record -> values.put(record.offset(), Utils.utf8(record.value())));
                }

                for (var range : partition.acquiredRecords()) {
                    for (long offset = range.firstOffset(); offset <= range.lastOffset(); offset++) {
                        found.add(values.get(offset) + "#" + range.deliveryCount());
                    }
                }
            }
        }
        return found;
    }
}
