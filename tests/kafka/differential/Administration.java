import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import org.apache.kafka.clients.admin.CreatePartitionsOptions;
import org.apache.kafka.clients.admin.CreateTopicsOptions;
import org.apache.kafka.clients.admin.DescribeClusterOptions;
import org.apache.kafka.clients.admin.DescribeTopicsOptions;
import org.apache.kafka.clients.admin.NewPartitionReassignment;
import org.apache.kafka.clients.admin.NewPartitions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.OffsetSpec;
import org.apache.kafka.clients.admin.RecordsToDelete;
import org.apache.kafka.common.ElectionType;
import org.apache.kafka.common.Node;
import org.apache.kafka.common.TopicCollection;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.Uuid;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.config.ConfigResource;

/** Scenarios of the Java admin client's methods for topics, partitions and the cluster. */
final class Administration {
    static void register(Differential all) {
        all.add("admin.topics", Administration::topics);
        all.add("admin.topic-ids", Administration::topicIds);
        all.add("admin.create-errors", Administration::createErrors);
        all.add("admin.underscores", Administration::underscores);
        all.add("admin.create-assigned", Administration::createAssigned);
        all.add("admin.partitions", Administration::partitions);
        all.add("admin.delete-records", Administration::deleteRecords);
        all.add("admin.elections", Administration::elections);
        all.add("admin.reassignments", Administration::reassignments);
        all.add("admin.cluster", Administration::cluster);
        all.add("admin.log-dirs", Administration::logDirs);
        all.addWithDeadBroker("admin.dead-broker", Administration::deadBroker);
    }

    private static List<Integer> replicas(Scenario s, int partition) throws Exception {
        return s.describe(s.name).partitions().get(partition).replicas().stream().map(Node::id).toList();
    }

    private static void topics(Scenario s) throws Exception {
        var admin = s.admin();
        var topics = List.of(new NewTopic(s.name, 2, (short) 3).configs(Map.of("retention.ms", "3600000")));
        s.note("validate", () -> admin.createTopics(topics, new CreateTopicsOptions().validateOnly(true)).all());
        var created = admin.createTopics(topics);
        s.note("created partitions", () -> created.numPartitions(s.name));
        s.note("created replicas", () -> created.replicationFactor(s.name));
        s.note("created retention.ms", () -> Scenario.get(created.config(s.name)).get("retention.ms").value());
        s.awaitKnown(s.name);
        s.note("again", () -> admin.createTopics(topics).all());
        s.note("listed", () -> Scenario.get(admin.listTopics().namesToListings()).get(s.name).isInternal());
        s.settle("described", "[[0, 3, 3, true], [1, 3, 3, true]]", () -> Scenario.sorted(s.describe(s.name).partitions(),
                one -> List.of(one.partition(), one.replicas().size(), one.isr().size(), one.isr().contains(one.leader()))));
        var options = new DescribeTopicsOptions().includeAuthorizedOperations(true);
        s.note("authorized operations", () -> Scenario.sorted(
                Scenario.get(admin.describeTopics(List.of(s.name), options).allTopicNames()).get(s.name).authorizedOperations()));
        s.fill(s.partition(0), 2);
        s.note("delete", () -> admin.deleteTopics(List.of(s.name)).all());
        s.barrier();
        s.note("describe when deleted", () -> s.describe(s.name));
        s.note("delete again", () -> admin.deleteTopics(List.of(s.name)).all());
        s.note("describe an invalid name", () -> s.describe("not valid!"));
        s.create(new NewTopic(s.name, Optional.empty(), Optional.empty()));
        s.note("default partitions", () -> s.describe(s.name).partitions().size());
        s.note("default replicas", () -> replicas(s, 0).size());
        s.note("log end when recreated", () -> s.offset(s.partition(0), OffsetSpec.latest()));
    }

    private static void topicIds(Scenario s) throws Exception {
        var admin = s.admin();
        Uuid created = Scenario.get(admin.createTopics(List.of(new NewTopic(s.name, 1, (short) 3))).topicId(s.name));
        s.awaitKnown(s.name);
        Uuid id = s.describe(s.name).topicId();
        s.note("is set", () -> !id.equals(Uuid.ZERO_UUID));
        s.note("is returned by createTopics", () -> id.equals(created));
        var ids = TopicCollection.ofTopicIds(List.of(id));
        s.note("describe", () -> Scenario.get(admin.describeTopics(ids).allTopicIds()).get(id).name());
        s.note("describe unknown", () -> admin.describeTopics(TopicCollection.ofTopicIds(List.of(new Uuid(7, 7)))).allTopicIds());
        s.note("delete", () -> admin.deleteTopics(ids).all());
        s.note("delete unknown", () -> admin.deleteTopics(TopicCollection.ofTopicIds(List.of(new Uuid(7, 7)))).all());
    }

    private static void createErrors(Scenario s) {
        Map<String, NewTopic> topics = Map.of(
                "invalid name", new NewTopic("not valid!", 1, (short) 1),
                "long name", new NewTopic("x".repeat(250), 1, (short) 1),
                "dots", new NewTopic("..", 1, (short) 1),
                "no partitions", new NewTopic(s.name + "-1", 0, (short) 1),
                "no replicas", new NewTopic(s.name + "-2", 1, (short) 0),
                "more replicas than brokers", new NewTopic(s.name + "-3", 1, (short) 4),
                "unknown setting", new NewTopic(s.name + "-4", 1, (short) 1).configs(Map.of("no.such", "1")),
                "invalid setting", new NewTopic(s.name + "-5", 1, (short) 1).configs(Map.of("retention.ms", "soon")),
                "longest name", new NewTopic("x".repeat(249), 1, (short) 1),
                "reserved prefix", new NewTopic("__pubsub-" + s.name, 1, (short) 1));
        var results = s.admin().createTopics(topics.values()).values();
        topics.forEach((what, topic) -> s.note(what, () -> results.get(topic.name())));
    }

    /** Creates a topic like Debezium's heartbeat topic, with the brokers' defaults. */
    private static void underscores(Scenario s) throws Exception {
        String name = "__debezium-heartbeat." + s.name;
        s.create(new NewTopic(name, Optional.empty(), Optional.empty()));
        var partition = new TopicPartition(name, 0);
        s.fill(partition, 2);
        var consumer = s.consumer();
        consumer.assign(List.of(partition));
        s.note("read", () -> s.values(consumer, 2));
        s.note("listed", () -> Scenario.get(s.admin().listTopics().names()).contains(name));
        var broker = new ConfigResource(ConfigResource.Type.BROKER, "1");
        String count = Scenario.get(s.admin().describeConfigs(List.of(broker)).all()).get(broker).get("num.partitions").value();
        s.note("has num.partitions", () -> s.describe(name).partitions().size() == Integer.parseInt(count));
        s.note("delete", () -> s.admin().deleteTopics(List.of(name)).all());
    }

    private static void createAssigned(Scenario s) throws Exception {
        s.note("unknown broker", () -> s.admin().createTopics(List.of(new NewTopic(s.name, Map.of(0, List.of(9))))).all());
        s.note("valid", () -> s.admin().createTopics(List.of(new NewTopic(s.name, Map.of(0, List.of(3, 1))))).all());
        s.barrier();
        s.note("replicas", () -> replicas(s, 0));
    }

    private static void partitions(Scenario s) throws Exception {
        s.topic(2);
        var admin = s.admin();
        var validate = new CreatePartitionsOptions().validateOnly(true);
        s.note("validate", () -> admin.createPartitions(Map.of(s.name, NewPartitions.increaseTo(9)), validate).all());
        s.note("increase", () -> admin.createPartitions(Map.of(s.name, NewPartitions.increaseTo(3))).all());
        s.note("same", () -> admin.createPartitions(Map.of(s.name, NewPartitions.increaseTo(3))).all());
        s.note("fewer", () -> admin.createPartitions(Map.of(s.name, NewPartitions.increaseTo(1))).all());
        s.note("unknown topic", () -> admin.createPartitions(Map.of(s.name + "-unknown", NewPartitions.increaseTo(3))).all());
        s.barrier();
        s.note("count", () -> s.describe(s.name).partitions().size());
        s.check("produce to the new one", () -> s.fill(s.partition(2), 1));
        s.note("too few replicas", () -> admin.createPartitions(Map.of(s.name, NewPartitions.increaseTo(4, List.of(List.of(1))))).all());
        s.note("assigned", () -> admin.createPartitions(Map.of(s.name, NewPartitions.increaseTo(4, List.of(List.of(2, 3, 1))))).all());
    }

    private static long deleteBefore(Scenario s, TopicPartition partition, long offset) throws Exception {
        var result = s.admin().deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(offset)));
        return Scenario.get(result.lowWatermarks().get(partition)).lowWatermark();
    }

    private static void deleteRecords(Scenario s) throws Exception {
        var first = s.partition(0);
        var compacted = new TopicPartition(s.name + "-compacted", 0);
        s.create(new NewTopic(s.name, 1, (short) 3),
                new NewTopic(compacted.topic(), 1, (short) 3).configs(Map.of("cleanup.policy", "compact")));
        s.fill(first, 6);
        s.fill(compacted, 1);
        s.note("inside a batch", () -> deleteBefore(s, first, 4));
        s.note("log start", () -> s.offset(first, OffsetSpec.earliest()));
        s.note("by time", () -> s.offset(first, OffsetSpec.forTimestamp(0)));
        s.note("read", () -> s.read(2).stream().map(record -> record.offset()).toList());
        var strict = s.consumer("auto.offset.reset=none");
        strict.assign(List.of(first));
        strict.seek(first, 3);
        s.failure("read a deleted record", strict);
        s.note("backwards", () -> deleteBefore(s, first, 1));
        s.note("beyond the end", () -> deleteBefore(s, first, 7));
        s.note("negative", () -> deleteBefore(s, first, -2));
        s.note("everything", () -> deleteBefore(s, first, -1));
        s.note("log end", () -> s.offset(first, OffsetSpec.latest()));
        s.note("compacted", () -> deleteBefore(s, compacted, 1));
    }

    private static String elect(Scenario s, ElectionType type, TopicPartition partition) throws Exception {
        var error = Scenario.get(s.admin().electLeaders(type, Set.of(partition)).partitions()).get(partition);
        return error.map(thrown -> thrown.getClass().getSimpleName()).orElse("elected");
    }

    private static Object reassign(Scenario s, TopicPartition partition, List<Integer> replicas) {
        var target = Optional.ofNullable(replicas).map(NewPartitionReassignment::new);
        return s.admin().alterPartitionReassignments(Map.of(partition, target)).all();
    }

    private static void elections(Scenario s) throws Exception {
        s.topic(1);
        var first = s.partition(0);
        s.fill(first, 1);
        s.note("not needed", () -> elect(s, ElectionType.PREFERRED, first));
        s.note("unclean, not needed", () -> elect(s, ElectionType.UNCLEAN, first));
        s.note("unknown partition", () -> elect(s, ElectionType.PREFERRED, s.partition(5)));
        s.note("unknown topic", () -> elect(s, ElectionType.PREFERRED, new TopicPartition(s.name + "-unknown", 0)));
        var before = replicas(s, 0);
        var rotated = List.of(before.get(1), before.get(2), before.get(0));
        s.note("reorder", () -> reassign(s, first, rotated));
        s.settle("reordered", "true", () -> replicas(s, 0).equals(rotated));
        // A broker may already have moved the leadership by itself.
        s.note("elect", () -> elect(s, ElectionType.PREFERRED, first).matches("elected|ElectionNotNeededException"));
        s.settle("the preferred replica leads", "true", () -> s.describe(s.name).partitions().get(0).leader().id() == rotated.get(0));
        s.note("read", () -> s.read(1).size());
    }

    private static void reassignments(Scenario s) throws Exception {
        s.create(new NewTopic(s.name, 1, (short) 2));
        var first = s.partition(0);
        s.fill(first, 3);
        s.note("unknown broker", () -> reassign(s, first, List.of(1, 9)));
        s.note("repeated broker", () -> reassign(s, first, List.of(1, 1)));
        s.note("unknown partition", () -> reassign(s, s.partition(5), List.of(1, 2)));
        s.note("nothing to cancel", () -> reassign(s, first, null));
        var before = replicas(s, 0);
        var moved = List.of(6 - before.get(0) - before.get(1), before.get(1));
        s.note("move", () -> reassign(s, first, moved));
        s.settle("moved", "true", () -> replicas(s, 0).equals(moved));
        s.settle("in progress", "{}", () -> s.admin().listPartitionReassignments(Set.of(first)).reassignments());
        s.note("read", () -> s.read(3).size());
        s.note("add a replica", () -> reassign(s, first, List.of(1, 2, 3)));
    }

    private static void cluster(Scenario s) {
        var cluster = s.admin().describeCluster(new DescribeClusterOptions().includeAuthorizedOperations(true));
        s.note("nodes", () -> Scenario.sorted(Scenario.get(cluster.nodes()), node -> node.id() + " " + node.host() + " " + node.rack()));
        s.note("has a controller", () -> Scenario.get(cluster.nodes()).contains(Scenario.get(cluster.controller())));
        s.note("has an id", () -> !Scenario.get(cluster.clusterId()).isEmpty());
        s.note("authorized operations", () -> Scenario.sorted(Scenario.get(cluster.authorizedOperations())));
        s.note("describeAcls without authorization", () -> s.admin().describeAcls(AclBindingFilter.ANY).values());
    }

    private static void logDirs(Scenario s) throws Exception {
        s.topic(1);
        s.fill(s.partition(0), 10);
        s.settle("replicas with records", "3", () -> Scenario.get(s.admin().describeLogDirs(List.of(1, 2, 3)).allDescriptions())
                .values().stream()
                .flatMap(directories -> directories.values().stream())
                .map(directory -> directory.replicaInfos().get(s.partition(0)))
                .filter(replica -> replica != null && replica.size() > 0 && !replica.isFuture())
                .count());
    }

    private static void deadBroker(Scenario s) throws Exception {
        for (int id = 1; id <= 2; id++) {
            Wire wire = s.broker(id);
            s.settle("Metadata of broker " + id, "[1, 2]",
                    () -> Scenario.sorted(wire.send("Metadata", 9, "{topics: []}").findValues("nodeId")));
        }
        s.note("describeCluster", () -> Scenario.sorted(Scenario.get(s.admin().describeCluster().nodes()), Node::id));
        s.settle("listGroups", "true", () -> Scenario.get(s.admin().listGroups().all()) != null);
    }
}
