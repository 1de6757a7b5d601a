import com.fasterxml.jackson.databind.JsonNode;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.common.Node;

/** The cases of {@link Versions} for the APIs of administration. */
final class AdminVersions {
    static void register(Map<String, Versions.Case> cases) {
        cases.put("CreateTopics", AdminVersions::createTopics);
        cases.put("DeleteTopics", AdminVersions::deleteTopics);
        cases.put("CreatePartitions", AdminVersions::createPartitions);
        cases.put("DeleteRecords", AdminVersions::deleteRecords);
        cases.put("DescribeConfigs", AdminVersions::describeConfigs);
        cases.put("AlterConfigs", (s, version) -> alterConfigs(s, "AlterConfigs", version));
        cases.put("IncrementalAlterConfigs", (s, version) -> alterConfigs(s, "IncrementalAlterConfigs", version));
        cases.put("DescribeLogDirs", AdminVersions::describeLogDirs);
        cases.put("DescribeCluster", AdminVersions::describeCluster);
        cases.put("DescribeAcls", AdminVersions::describeAcls);
        cases.put("CreateAcls", AdminVersions::createAcls);
        cases.put("DeleteAcls", AdminVersions::deleteAcls);
        cases.put("DescribeTopicPartitions", AdminVersions::describeTopicPartitions);
        cases.put("ListConfigResources", AdminVersions::listConfigResources);
        cases.put("DescribeClientQuotas", AdminVersions::describeClientQuotas);
        cases.put("DescribeUserScramCredentials", AdminVersions::describeScramUsers);
        cases.put("AlterUserScramCredentials", AdminVersions::alterScramUsers);
        cases.put("ElectLeaders", AdminVersions::electLeaders);
        cases.put("AlterPartitionReassignments", AdminVersions::alterReassignments);
        cases.put("ListPartitionReassignments", AdminVersions::listReassignments);
    }

    private static void createTopics(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        String name = s.name + version;
        JsonNode response = wire.send("CreateTopics", version,
                "{topics: [{name: '%s', numPartitions: 2, replicationFactor: 1, configs: [{name: 'retention.ms', value: '7200000'}]}]}", name);
        s.awaitKnown(name);
        var topic = s.describe(name);
        wire.expect(response, "{topics: [{name: '%s', topicId: '%s', numPartitions: 2, replicationFactor: 1}]}", name, topic.topicId());
        Versions.equal(topic.partitions().size(), 2);
    }

    private static void deleteTopics(Scenario s, int version) throws Exception {
        String name = s.name + version;
        s.create(new NewTopic(name, 1, (short) 1));
        Wire wire = s.broker(1);
        for (int error : new int[] {0, 3}) {
            wire.expect(wire.send("DeleteTopics", version, "{topics: [{name: '%s'}], topicNames: ['%1$s'], timeoutMs: 60000}", name),
                    "{responses: [{name: '%s', errorCode: %d}]}", name, error);
        }
    }

    private static void createPartitions(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        String request = "{topics: [{name: '%s', count: %d, assignments: null}], timeoutMs: 60000}";
        wire.expect(wire.send("CreatePartitions", version, request, s.name, version + 2), "{results: [{name: '%s'}]}", s.name);
        s.await("the partition exists", () -> s.describe(s.name).partitions().size() == version + 2);
    }

    private static void deleteRecords(Scenario s, int version) throws Exception {
        Wire wire = s.leader(s.name);
        String request = "{topics: [{name: '%s', partitions: [{offset: %d}]}], timeoutMs: 60000}";
        wire.expect(wire.send("DeleteRecords", version, request, s.name, version + 1),
                "{topics: [{name: '%s', partitions: [{partitionIndex: 0, lowWatermark: %d}]}]}", s.name, version + 1);
        Versions.equal(s.offset(s.partition(0), OffsetSpec.earliest()), version + 1);
    }

    private static JsonNode setting(Scenario s, Wire wire, int version, String name) throws Exception {
        return wire.send("DescribeConfigs", version,
                "{resources: [{resourceType: 2, resourceName: '%s', configurationKeys: ['%s']}]}", s.name, name);
    }

    private static void describeConfigs(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        wire.expect(setting(s, wire, version, "cleanup.policy"), """
                {results: [{resourceType: 2, resourceName: '%s', configs:
                 [{name: 'cleanup.policy', value: 'delete', readOnly: false, configSource: 5, isSensitive: false, configType: 7}]}]}""", s.name);
    }

    private static void alterConfigs(Scenario s, String api, int version) throws Exception {
        Wire wire = s.broker(1);
        String value = String.valueOf(3_600_000 * (version + 1));
        JsonNode response = wire.send(api, version,
                "{resources: [{resourceType: 2, resourceName: '%s', configs: [{name: 'retention.ms', value: '%s'}]}]}", s.name, value);
        wire.expect(response, "{responses: [{resourceType: 2, resourceName: '%s'}]}", s.name);
        s.await("the setting has changed", () -> setting(s, wire, 4, "retention.ms").findValue("value").asText().equals(value));
    }

    private static void describeLogDirs(Scenario s, int version) throws Exception {
        Wire wire = s.leader(s.name);
        String request = "{topics: [{topic: '%s', partitions: [0]}]}";
        s.await("the size is known", () -> wire.send("DescribeLogDirs", version, request, s.name).findPath("partitionSize").asLong() > 0);
        wire.expect(wire.send("DescribeLogDirs", version, request, s.name),
                "{results: [{topics: [{name: '%s', partitions: [{partitionIndex: 0, offsetLag: 0, isFutureKey: false}]}]}]}", s.name);
    }

    private static void describeCluster(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        JsonNode id = wire.send("Metadata", 9, "{topics: []}").get("clusterId");
        JsonNode response = wire.expect(wire.send("DescribeCluster", version, "{}"), "{endpointType: 1, clusterId: %s}", id);
        Versions.checkBrokers(s, response.get("brokers"), "brokerId");
        Versions.require(List.of(1, 2, 3).contains(response.get("controllerId").asInt()), "no controller");
    }

    private static void describeAcls(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        JsonNode response = wire.send("DescribeAcls", version, """
                {resourceTypeFilter: 1, resourceNameFilter: null, patternTypeFilter: 1, principalFilter: null, hostFilter: null,
                 operation: 1, permissionType: 1}""");
        // SECURITY_DISABLED. The tests of applications list real grants.
        wire.expect(response, "{errorCode: 54, resources: []}");
    }

    private static void createAcls(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        JsonNode response = wire.send("CreateAcls", version, """
                {creations: [{resourceType: 2, resourceName: 'a', principal: 'User:a', host: '*', operation: 3, permissionType: 3}]}""");
        wire.expect(response, "{results: [{errorCode: 54}]}");
        Versions.equal(response.toString().contains("pubsub grant set"), !Versions.REFERENCE);
    }

    private static void deleteAcls(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        JsonNode response = wire.send("DeleteAcls", version, "{filters: [{resourceTypeFilter: 1, operation: 1, permissionType: 1}]}");
        wire.expect(response, "{filterResults: [{errorCode: 54, matchingAcls: []}]}");
    }

    private static void describeTopicPartitions(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        wire.expect(wire.send("DescribeTopicPartitions", version, "{topics: [{name: '%s'}, {name: '%1$s-none'}]}", s.name),
                "{topics: [{name: '%s', isInternal: false, partitions: [{partitionIndex: 0, offlineReplicas: []}]}, {errorCode: 3}]}", s.name);
    }

    private static void listConfigResources(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        JsonNode response = wire.expect(wire.send("ListConfigResources", version, version == 0 ? "{}" : "{resourceTypes: [2]}"), "{}");
        Versions.equal(response.findValuesAsText("resourceName").contains(s.name), version > 0);
    }

    private static void describeClientQuotas(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        wire.expect(wire.send("DescribeClientQuotas", version, "{components: [{entityType: 'user', matchType: 0, match: 'nobody'}]}"),
                "{entries: []}");
    }

    private static void describeScramUsers(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        wire.expect(wire.send("DescribeUserScramCredentials", version, "{users: [{name: 'nobody'}]}"),
                "{results: [{user: 'nobody', errorCode: 91, credentialInfos: []}]}");
    }

    private static void alterScramUsers(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        JsonNode response = wire.send("AlterUserScramCredentials", version, "{deletions: [{name: 'nobody', mechanism: 1}]}");
        // Kafka does not find the user, and Pubsub refuses every change.
        wire.expect(response, "{results: [{user: 'nobody', errorCode: %d}]}", Boolean.getBoolean("reference") ? 91 : 44);
    }

    private static void electLeaders(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        wire.expect(wire.send("ElectLeaders", version, "{topicPartitions: [{topic: '%s', partitions: [0]}]}", s.name),
                "{replicaElectionResults: [{topic: '%s', partitionResult: [{partitionId: 0, errorCode: 84}]}]}", s.name);
    }

    private static List<Integer> replicas(Scenario s) throws Exception {
        return s.describe(s.name).partitions().get(0).replicas().stream().map(Node::id).toList();
    }

    private static void alterReassignments(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        var before = replicas(s);
        var target = List.of(before.get(0), before.get(2), before.get(1));
        wire.expect(wire.send("AlterPartitionReassignments", version, "{topics: [{name: '%s', partitions: [{replicas: %s}]}]}", s.name, target),
                "{responses: [{name: '%s', partitions: [{partitionIndex: 0}]}]}", s.name);
        s.barrier();
        s.await("the replicas have the new order", () -> replicas(s).equals(target));
    }

    private static void listReassignments(Scenario s, int version) throws Exception {
        Wire wire = s.broker(1);
        wire.expect(wire.send("ListPartitionReassignments", version, "{topics: [{name: '%s', partitionIndexes: [0]}]}", s.name), "{topics: []}");
    }
}
