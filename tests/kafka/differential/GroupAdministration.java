import java.util.List;
import java.util.Map;
import java.util.Set;
import org.apache.kafka.clients.admin.ListConsumerGroupOffsetsSpec;
import org.apache.kafka.clients.admin.ListGroupsOptions;
import org.apache.kafka.clients.admin.MemberToRemove;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.admin.RemoveMembersFromConsumerGroupOptions;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.GroupState;
import org.apache.kafka.common.GroupType;
import org.apache.kafka.common.TopicPartition;

/** Scenarios of the Java admin client's methods for groups. */
final class GroupAdministration {
    static void register(Differential all) {
        all.add("groups.classic", s -> lifecycle(s, "group.protocol=classic"));
        all.add("groups.custom", s -> lifecycle(s, ClassicGroups.CUSTOM));
        all.add("groups.consumer", s -> lifecycle(s, "group.protocol=consumer"));
        all.add("groups.offsets", GroupAdministration::offsets);
        all.add("groups.emptied", GroupAdministration::emptied);
        all.add("groups.unknown", GroupAdministration::unknown);
        all.add("groups.remove-members", GroupAdministration::removeMembers);
    }

    private static List<String> listed(Scenario s, ListGroupsOptions options) throws Exception {
        var found = Scenario.get(s.admin().listGroups(options).all()).stream().filter(group -> group.groupId().equals(s.name));
        return Scenario.sorted(found.toList(),
                group -> group.type().orElse(null) + " '" + group.protocol() + "' " + group.groupState().orElse(null));
    }

    private static void lifecycle(Scenario s, String kind) throws Exception {
        var other = new TopicPartition(s.name + "-other", 0);
        s.create(new NewTopic(s.name, 2, (short) 3), new NewTopic(other.topic(), 1, (short) 3));
        var admin = s.admin();
        var start = new OffsetAndMetadata(0);
        Scenario.get(admin.alterConsumerGroupOffsets(s.name, Map.of(other, start)).all());
        var members = ClassicGroups.members(s, 1, List.of(s.name), kind, "client.id=reader");
        s.settle("shares", "[2]", () -> Scenario.shares(members));
        s.settle("state", "Stable", () -> Scenario.shares(members) == null ? null : s.group().groupState());
        members.get(0).commitSync(Map.of(s.partition(0), start, s.partition(1), start));
        var group = s.group();
        s.note("type", group::type);
        s.note("simple", group::isSimpleConsumerGroup);
        s.note("has epochs", () -> group.groupEpoch().isPresent() && group.targetAssignmentEpoch().isPresent());
        s.note("client", () -> Scenario.sorted(group.members(), member -> member.clientId() + " " + member.host()));
        s.note("assignment", () -> Scenario.sorted(group.members(), member -> Scenario.sorted(member.assignment().topicPartitions())));
        s.note("member id", () -> group.members().iterator().next().consumerId().equals(members.get(0).groupMetadata().memberId()));
        s.note("describeClassicGroups", () -> {
            var classic = Scenario.get(admin.describeClassicGroups(List.of(s.name)).all()).get(s.name);
            return List.of(classic.protocol(), classic.protocolData(), classic.state(), classic.members().size());
        });
        s.note("listed", () -> listed(s, new ListGroupsOptions()));
        s.note("listed as stable", () -> listed(s, new ListGroupsOptions().inGroupStates(Set.of(GroupState.STABLE))).size());
        s.note("listed as empty", () -> listed(s, new ListGroupsOptions().inGroupStates(Set.of(GroupState.EMPTY))).size());
        s.note("listed as classic", () -> listed(s, new ListGroupsOptions().withTypes(Set.of(GroupType.CLASSIC))).size());
        s.note("brokers that list it", () -> {
            int count = 0;
            for (int id = 1; id <= 3; id++) {
                count += s.broker(id).send("ListGroups", 4, "{}").findValuesAsText("groupId").contains(s.name) ? 1 : 0;
            }
            return count;
        });
        s.note("delete while active", () -> admin.deleteConsumerGroups(List.of(s.name)).all());
        s.note("alter offsets while active", () -> admin.alterConsumerGroupOffsets(s.name, Map.of(s.partition(0), start)).all());
        s.note("delete a subscribed offset", () -> admin.deleteConsumerGroupOffsets(s.name, Set.of(s.partition(0))).all());
        s.note("delete another offset", () -> admin.deleteConsumerGroupOffsets(s.name, Set.of(other)).all());
        members.get(0).close();
        s.settle("state when empty", "Empty", () -> s.group().groupState());
        s.note("listed when empty", () -> listed(s, new ListGroupsOptions()));
        s.note("delete an offset when empty", () -> admin.deleteConsumerGroupOffsets(s.name, Set.of(s.partition(0))).all());
        s.note("remaining offsets", s::committed);
        s.note("delete when empty", () -> admin.deleteConsumerGroups(List.of(s.name)).all());
        s.note("offsets when deleted", s::committed);
        s.note("listed when deleted", () -> listed(s, new ListGroupsOptions()));
    }

    private static void offsets(Scenario s) throws Exception {
        s.topic(2);
        s.fill(s.partition(0), 5);
        var admin = s.admin();
        s.note("alter", () -> admin.alterConsumerGroupOffsets(s.name, Map.of(s.partition(0), new OffsetAndMetadata(3, "m"))).all());
        s.note("all", s::committed);
        var both = new ListConsumerGroupOffsetsSpec().topicPartitions(List.of(s.partition(0), s.partition(1)));
        var groups = Scenario.get(admin.listConsumerGroupOffsets(Map.of(s.name, both, s.name + "-unknown", both)).all());
        s.note("selected", () -> Scenario.show(groups.get(s.name)));
        s.note("of an unknown group", () -> Scenario.show(groups.get(s.name + "-unknown")));
        s.note("state", () -> s.group().groupState());
        s.note("simple", () -> s.group().isSimpleConsumerGroup());
        s.note("listed", () -> listed(s, new ListGroupsOptions()));
        s.note("delete what is not committed", () -> admin.deleteConsumerGroupOffsets(s.name, Set.of(s.partition(1))).all());
        s.note("delete of an unknown topic",
                () -> admin.deleteConsumerGroupOffsets(s.name, Set.of(new TopicPartition(s.name + "-unknown", 0))).all());
        Scenario.get(admin.deleteTopics(List.of(s.name)).all());
        s.settle("after the topic is deleted", "{}", s::committed);
    }

    private static void emptied(Scenario s) throws Exception {
        s.topic(1);
        var admin = s.admin();
        Scenario.get(admin.alterConsumerGroupOffsets(s.name, Map.of(s.partition(0), new OffsetAndMetadata(0))).all());
        s.note("delete offsets", () -> admin.deleteConsumerGroupOffsets(s.name, Set.of(s.partition(0))).all());
        s.note("delete", () -> admin.deleteConsumerGroups(List.of(s.name)).all());
        s.note("delete again", () -> admin.deleteConsumerGroups(List.of(s.name)).all());
    }

    private static void unknown(Scenario s) throws Exception {
        s.topic(1);
        s.note("describe", () -> s.group().groupState());
        s.note("offsets", s::committed);
        s.note("delete", () -> s.admin().deleteConsumerGroups(List.of(s.name)).all());
        s.note("delete offsets", () -> s.admin().deleteConsumerGroupOffsets(s.name, Set.of(s.partition(0))).all());
    }

    private static void removeMembers(Scenario s) throws Exception {
        s.topic(1);
        var members = ClassicGroups.members(s, 1, List.of(s.name), "group.instance.id=one", "session.timeout.ms=300000");
        s.settle("shares", "[1]", () -> Scenario.shares(members));
        members.get(0).commitSync(Map.of(s.partition(0), new OffsetAndMetadata(0)));
        members.get(0).close();
        for (String instance : List.of("unknown", "one")) {
            var member = new MemberToRemove(instance);
            var options = new RemoveMembersFromConsumerGroupOptions(List.of(member));
            s.note("remove " + instance, () -> s.admin().removeMembersFromConsumerGroup(s.name, options).memberResult(member));
        }
        s.settle("members", "0", () -> s.group().members().size());
    }
}
