import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.RangeAssignor;
import org.apache.kafka.clients.consumer.RoundRobinAssignor;
import org.apache.kafka.common.PartitionInfo;
import org.apache.kafka.common.TopicPartition;

/** Scenarios that show exactly who assigns which partitions in a classic group. */
public final class Assignors {
    private Assignors() {}

    static void register(Differential all) {
        all.add("assignors.range", s -> assign(s, RangeAssignor.class, "[[4, 5], [2, 3], [0, 1]]"));
        all.add("assignors.round-robin", s -> assign(s, RoundRobinAssignor.class, "[[2, 5], [1, 4], [0, 3]]"));
        all.add("assignors.subclass", s -> assign(s, SecondTakesAll.class, "[[], [0, 1, 2, 3, 4, 5], []]"));
        all.add("assignors.leader", Assignors::leader);
    }

    /** Static members join against the order of their instance ids. */
    private static void assign(Scenario s, Class<?> assignor, String settled) throws Exception {
        s.topic(6);
        List<KafkaConsumer<String, String>> members = new ArrayList<>();
        for (String instance : List.of("c", "b", "a")) {
            members.addAll(ClassicGroups.members(s, 1, List.of(s.name),
                    "partition.assignment.strategy=" + assignor.getName(), "group.instance.id=" + instance));
        }
        s.settle("partitions", settled, () -> {
            Scenario.shares(members);
            return members.stream().map(member -> Scenario.sorted(member.assignment(), TopicPartition::partition)).toList();
        });
    }

    /** A description has the member's own bytes. Some clients cannot parse any others, such as null user data. */
    private static void leader(Scenario s) throws Exception {
        s.topic(1);
        Wire wire = s.coordinator(s.name);
        var joined = wire.send("JoinGroup", 3, Requests.join(s, "consumer", 60_000, 60_000), "");
        s.note("leads", () -> joined.get("leader").equals(joined.get("memberId")));
        s.note("generation", () -> joined.get("generationId"));

        String withUserData = "AAAAAAAAAAAAAmhp";
        wire.send("SyncGroup", 2, "{groupId: '%s', memberId: %s, generationId: %s, assignments: [{memberId: %2$s, assignment: '%s'}]}",
                s.name, joined.get("memberId"), joined.get("generationId"), withUserData);
        var member = wire.send("DescribeGroups", 5, "{groups: ['%s']}", s.name).at("/groups/0/members/0");
        s.note("described subscription", () -> member.get("memberMetadata"));
        s.note("described assignment", () -> member.get("memberAssignment"));
    }

    /** An application's own rule under the name "range". */
    public static final class SecondTakesAll extends RangeAssignor {
        public SecondTakesAll() {}

        @Override
        public Map<String, List<TopicPartition>> assignPartitions(Map<String, List<PartitionInfo>> topics, Map<String, Subscription> members) {
            var all = super.assignPartitions(topics, members).values().stream().flatMap(List::stream).toList();
            Map<String, List<TopicPartition>> assigned = new HashMap<>();
            members.forEach((id, member) -> assigned.put(id, member.groupInstanceId().orElseThrow().equals("b") ? all : List.of()));
            return assigned;
        }
    }
}
