import java.util.List;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.SubscriptionPattern;

/** Scenarios of groups that use the consumer protocol of KIP-848. */
final class ConsumerProtocolGroups {
    private static final String PROTOCOL = "group.protocol=consumer";

    static void register(Differential all) {
        all.add("kip848.rebalance", s -> ClassicGroups.rebalance(s, PROTOCOL));
        all.add("kip848.rebalance-range", s -> ClassicGroups.rebalance(s, PROTOCOL, "group.remote.assignor=range"));
        all.add("kip848.six-topics", s -> ClassicGroups.sixTopics(s, "[2, 2, 2]", PROTOCOL));
        all.add("kip848.different-subscriptions", s -> ClassicGroups.differentSubscriptions(s, PROTOCOL));
        all.add("kip848.static-returns", s -> ClassicGroups.staticReturns(s, PROTOCOL));
        all.add("kip848.slow-member", s -> ClassicGroups.slowMember(s, PROTOCOL));
        all.add("kip848.commit-unsubscribed", s -> ClassicGroups.commitUnsubscribed(s, PROTOCOL));
        all.add("kip848.regex", ConsumerProtocolGroups::regex);
        all.add("kip848.errors", ConsumerProtocolGroups::errors);
        all.add("kip848.with-classic-member", ConsumerProtocolGroups::withClassicMember);
    }

    private static void regex(Scenario s) throws Exception {
        s.create(new NewTopic(s.name + "-1", 1, (short) 3), new NewTopic(s.name + "-1x", 1, (short) 3));
        var member = s.member(PROTOCOL);
        member.subscribe(new SubscriptionPattern(s.name + "-\\d"));
        s.settle("whole names match", "[$-1-0]", () -> member.poll(Scenario.POLL) == null ? null : member.assignment());
        s.create(new NewTopic(s.name + "-2", 2, (short) 3));
        s.settle("a later topic", "[3]", () -> Scenario.shares(List.of(member)));
        var invalid = s.member(PROTOCOL);
        invalid.subscribe(new SubscriptionPattern("("));
        s.failure("invalid", invalid);
    }

    private static void errors(Scenario s) throws Exception {
        s.topic(1);
        var topics = List.of(s.name);
        s.failure("unknown assignor", ClassicGroups.members(s, 1, topics, PROTOCOL, "group.remote.assignor=unknown").get(0));
        var first = ClassicGroups.members(s, 1, topics, PROTOCOL, "group.instance.id=one");
        s.settle("first", "[1]", () -> Scenario.shares(first));
        s.failure("instance id in use", ClassicGroups.members(s, 1, topics, PROTOCOL, "group.instance.id=one").get(0));
        s.note("the first keeps its partition", () -> Scenario.shares(first));
    }

    /** An application changes its protocol with a rolling restart. */
    private static void withClassicMember(Scenario s) throws Exception {
        s.topic(4);
        var members = ClassicGroups.members(s, 1, List.of(s.name));
        s.settle("classic", "[4]", () -> Scenario.shares(members));
        members.addAll(ClassicGroups.members(s, 1, List.of(s.name), PROTOCOL));
        s.settle("both", "[2, 2]", () -> Scenario.shares(members));
        ClassicGroups.leave(s, members.remove(0), members);
        s.settle("consumer", "[4]", () -> Scenario.shares(members));
        s.note("type", () -> s.group().type());
    }
}
