import com.fasterxml.jackson.databind.JsonNode;
import java.nio.ByteBuffer;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor.Assignment;
import org.apache.kafka.clients.consumer.internals.ConsumerProtocol;

/** The cases of {@link Versions} for the APIs of groups. */
final class GroupVersions {
    static final String MEMBER = "AAAAAAAAAAEAAAAAAAAAAg";

    /** The only member of a classic group. */
    private record Member(Wire wire, String group, String id, int generation) {}

    interface ClassicCase {
        void run(Scenario scenario, int version, String type) throws Exception;
    }

    static void register(Map<String, Versions.Case> cases) {
        cases.put("JoinGroup", bothTypes((s, version, type) -> join(s, type + version, type, version)));
        cases.put("SyncGroup", bothTypes((s, version, type) -> sync(s, join(s, type + version, type, 5), type, version)));
        cases.put("Heartbeat", bothTypes(GroupVersions::heartbeat));
        cases.put("LeaveGroup", bothTypes(GroupVersions::leave));
        cases.put("DescribeGroups", bothTypes(GroupVersions::describe));
        cases.put("ListGroups", bothTypes(GroupVersions::list));
        cases.put("FindCoordinator", GroupVersions::findCoordinator);
        cases.put("OffsetCommit", (s, version) -> commitAndFetch(s, version, version, 7));
        cases.put("OffsetFetch", (s, version) -> commitAndFetch(s, version, 7, version));
        cases.put("OffsetDelete", GroupVersions::offsetDelete);
        cases.put("DeleteGroups", GroupVersions::deleteGroups);
        cases.put("ConsumerGroupHeartbeat", GroupVersions::consumerHeartbeat);
        cases.put("ConsumerGroupDescribe", GroupVersions::consumerDescribe);
    }

    /** Pubsub assigns the partitions of ordinary consumers itself, and relays the assignments of other groups. */
    private static Versions.Case bothTypes(ClassicCase test) {
        return (s, version) -> {
            test.run(s, version, "consumer");
            test.run(s, version, "connect");
        };
    }

    private static Member join(Scenario s, String suffix, String type, int version) throws Exception {
        String group = s.name + "-" + suffix, request = """
                {groupId: '%s', sessionTimeoutMs: 300000, rebalanceTimeoutMs: 300000, memberId: '%s', protocolType: '%s',
                 protocols: [{name: 'range', metadata: '%s'}]}""";
        Wire wire = s.coordinator(group);
        JsonNode response = wire.send("JoinGroup", version, request, group, "", type, Requests.subscription(s.name));
        if (version >= 4) {
            String id = wire.expect(response, "{errorCode: 79}").get("memberId").asText();
            response = wire.send("JoinGroup", version, request, group, id, type, Requests.subscription(s.name));
        }
        wire.expect(response, "{protocolType: '%s', protocolName: 'range'}", type);
        String id = response.get("memberId").asText();
        Versions.require(!id.isEmpty() && response.get("generationId").asInt() > 0, "no member id or generation");
        if (type.equals("connect")) {
            wire.expect(response, "{leader: '%s', skipAssignment: false, members: [{memberId: '%1$s', metadata: '%s'}]}",
                    id, Requests.subscription(s.name));
        }
        return new Member(wire, group, id, response.get("generationId").asInt());
    }

    private static Member sync(Scenario s, Member member, String type, int version) throws Exception {
        String assignment = Wire.base64(ConsumerProtocol.serializeAssignment(new Assignment(List.of(s.partition(0)))));
        JsonNode response = member.wire.send("SyncGroup", version, """
                {groupId: '%s', generationId: %d, memberId: '%s', protocolType: '%s', protocolName: 'range',
                 assignments: [{memberId: '%3$s', assignment: '%s'}]}""", member.group, member.generation, member.id, type, assignment);
        member.wire.expect(response, "{protocolType: '%s', protocolName: 'range'}", type);
        checkAssignment(s, response.get("assignment"));
        return member;
    }

    private static void checkAssignment(Scenario s, JsonNode bytes) throws Exception {
        Versions.equal(ConsumerProtocol.deserializeAssignment(ByteBuffer.wrap(bytes.binaryValue())).partitions(), List.of(s.partition(0)));
    }

    private static Member stable(Scenario s, int version, String type) throws Exception {
        return sync(s, join(s, type + version, type, 5), type, 3);
    }

    private static void beat(Member member, int version, int error) throws Exception {
        String request = "{groupId: '%s', generationId: %d, memberId: '%s'}";
        member.wire.expect(member.wire.send("Heartbeat", version, request, member.group, member.generation, member.id),
                "{errorCode: %d}", error);
    }

    private static void heartbeat(Scenario s, int version, String type) throws Exception {
        Member member = stable(s, version, type);
        beat(member, version, 0);
        beat(new Member(member.wire, member.group, "unknown", member.generation), version, 25);
    }

    private static void leave(Scenario s, int version, String type) throws Exception {
        Member member = stable(s, version, type);
        JsonNode response = member.wire.send("LeaveGroup", version,
                "{groupId: '%s', memberId: '%s', members: [{memberId: '%2$s', reason: 'test'}]}", member.group, member.id);
        member.wire.expect(response, "{members: [{memberId: '%s', groupInstanceId: null}]}", member.id);
        beat(member, 3, 25);
    }

    private static void describe(Scenario s, int version, String type) throws Exception {
        Member member = stable(s, version, type);
        JsonNode response = member.wire.expect(member.wire.send("DescribeGroups", version, "{groups: ['%s']}", member.group), """
                {groups: [{groupId: '%s', groupState: 'Stable', protocolType: '%s', protocolData: 'range',
                 members: [{memberId: '%s', groupInstanceId: null, clientId: 'wire'}]}]}""", member.group, type, member.id);
        checkAssignment(s, response.findValue("memberAssignment"));
        var subscription = ByteBuffer.wrap(response.findValue("memberMetadata").binaryValue());
        Versions.equal(ConsumerProtocol.deserializeSubscription(subscription).topics(), List.of(s.name));
    }

    private static void list(Scenario s, int version, String type) throws Exception {
        Member member = stable(s, version, type);
        JsonNode response = member.wire.send("ListGroups", version, "{statesFilter: ['Stable'], typesFilter: ['classic']}");
        var listed = member.wire.expect(response, "{}").findParents("groupId").stream()
                .filter(group -> group.get("groupId").asText().equals(member.group)).toList();
        Versions.equal(listed.size(), 1);
        member.wire.expect(listed.get(0), "{protocolType: '%s', groupState: 'Stable', groupType: 'classic'}", type);
    }

    private static void findCoordinator(Scenario s, int version) throws Exception {
        int id = s.coordinatorId(s.name);
        Wire wire = s.broker(2);
        String node = "nodeId: %d, host: '127.0.0.1', port: %d".formatted(id, Versions.port(s, id));
        wire.expect(wire.send("FindCoordinator", version, "{key: '%s', coordinatorKeys: ['%1$s']}", s.name),
                "{%s, coordinators: [{key: '%s', %1$s}]}", node, s.name);
    }

    private static Wire commit(Scenario s, String group, int version) throws Exception {
        Wire wire = s.coordinator(group);
        String topic = "name: '%s', topicId: '%s'".formatted(s.name, Versions.topicId(s));
        JsonNode response = wire.send("OffsetCommit", version,
                "{groupId: '%s', topics: [{%s, partitions: [{committedOffset: 2, committedMetadata: 'm'}]}]}", group, topic);
        wire.expect(response, "{topics: [{%s, partitions: [{partitionIndex: 0}]}]}", topic);
        return wire;
    }

    private static void checkOffset(Scenario s, Wire wire, String group, int version, int offset, String metadata) throws Exception {
        String name = "name: '%s'".formatted(s.name), both = name + ", topicId: '%s'".formatted(Versions.topicId(s));
        JsonNode response = wire.send("OffsetFetch", version, """
                {groupId: '%s', topics: [{%s, partitionIndexes: [0]}],
                 groups: [{groupId: '%1$s', topics: [{%s, partitionIndexes: [0]}]}]}""", group, name, both);
        String topics = "topics: [{%s, partitions: [{partitionIndex: 0, committedOffset: %d, committedLeaderEpoch: -1, metadata: '%s'}]}]"
                .formatted(both, offset, metadata);
        wire.expect(response, "{%s, groups: [{groupId: '%s', %1$s}]}", topics, group);
    }

    private static void commitAndFetch(Scenario s, int version, int commitVersion, int fetchVersion) throws Exception {
        String group = s.name + version;
        checkOffset(s, s.coordinator(group), group, fetchVersion, -1, "");
        checkOffset(s, commit(s, group, commitVersion), group, fetchVersion, 2, "m");
    }

    private static void offsetDelete(Scenario s, int version) throws Exception {
        Wire wire = commit(s, s.name, 7);
        String topics = "topics: [{name: '%s', partitions: [{partitionIndex: 0}]}]".formatted(s.name);
        wire.expect(wire.send("OffsetDelete", version, "{groupId: '%s', %s}", s.name, topics), "{%s}", topics);
        checkOffset(s, wire, s.name, 7, -1, "");
    }

    private static void deleteGroups(Scenario s, int version) throws Exception {
        Wire wire = commit(s, s.name, 7);
        wire.expect(wire.send("DeleteGroups", version, "{groupsNames: ['%s']}", s.name), "{results: [{groupId: '%s'}]}", s.name);
        checkOffset(s, wire, s.name, 7, -1, "");
    }

    /** Joins, waits for the topic's partition and acknowledges it. Returns the response that assigned it. */
    static JsonNode joinConsumerGroup(Scenario s, Wire wire, int version, String group) throws Exception {
        String api = "ConsumerGroupHeartbeat", member = "groupId: '%s', memberId: '%s'".formatted(group, MEMBER);
        JsonNode[] last = {wire.send(api, version,
                "{%s, memberEpoch: 0, rebalanceTimeoutMs: 300000, subscribedTopicNames: ['%s'], topicPartitions: []}", member, s.name)};
        s.await("the partition is assigned", () -> {
            if (wire.expect(last[0], "{}").findValue("partitions") != null) {
                return true;
            }
            last[0] = wire.send(api, version, "{%s, memberEpoch: %s}", member, last[0].get("memberEpoch"));
            return false;
        });
        String owned = "topicPartitions: [{topicId: '%s', partitions: [0]}]".formatted(Versions.topicId(s));
        wire.expect(last[0], "{assignment: {%s}}", owned);
        Versions.require(last[0].get("heartbeatIntervalMs").asInt() > 0, "no heartbeat interval");
        JsonNode epoch = last[0].get("memberEpoch");
        wire.expect(wire.send(api, version, "{%s, memberEpoch: %s, %s}", member, epoch, owned), "{memberEpoch: %s}", epoch);
        return last[0];
    }

    private static void consumerHeartbeat(Scenario s, int version) throws Exception {
        String group = s.name + version;
        Wire wire = s.coordinator(group);
        joinConsumerGroup(s, wire, version, group);
        wire.expect(wire.send("ConsumerGroupHeartbeat", version, "{groupId: '%s', memberId: '%s', memberEpoch: -1}", group, MEMBER),
                "{memberEpoch: -1}");
    }

    private static void consumerDescribe(Scenario s, int version) throws Exception {
        String group = s.name + version;
        Wire wire = s.coordinator(group);
        JsonNode epoch = joinConsumerGroup(s, wire, 1, group).get("memberEpoch");
        String owned = "{topicPartitions: [{topicId: '%s', topicName: '%s', partitions: [0]}]}".formatted(Versions.topicId(s), s.name);
        wire.expect(wire.send("ConsumerGroupDescribe", version, "{groupIds: ['%s']}", group), """
                {groups: [{groupId: '%s', groupState: 'Stable', assignorName: 'uniform', members: [{memberId: '%s', memberEpoch: %s,
                 instanceId: null, clientId: 'wire', subscribedTopicNames: ['%s'], assignment: %s, targetAssignment: %5$s, memberType: 1}]}]}""",
                group, MEMBER, epoch, s.name, owned);
    }
}
