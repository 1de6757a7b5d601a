import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.ConsumerPartitionAssignor;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.common.Cluster;
import org.apache.kafka.common.TopicPartition;

/** Scenarios of groups that use the classic protocol: JoinGroup, SyncGroup and Heartbeat. */
public final class ClassicGroups {
    private static final String STRATEGY = "partition.assignment.strategy=";
    private static final String STANDARD = STRATEGY + "org.apache.kafka.clients.consumer.";
    static final String CUSTOM = STRATEGY + LastTakesAll.class.getName();

    private ClassicGroups() {}

    static void register(Differential all) {
        for (String assignor : List.of("Range", "RoundRobin", "Sticky", "CooperativeSticky")) {
            all.add("classic.rebalance-" + assignor, s -> rebalance(s, STANDARD + assignor + "Assignor"));
            String shares = assignor.equals("Range") ? "[0, 0, 6]" : "[2, 2, 2]";
            all.add("classic.six-topics-" + assignor, s -> sixTopics(s, shares, STANDARD + assignor + "Assignor"));
        }
        all.add("classic.custom-assignor", ClassicGroups::customAssignor);
        all.add("classic.different-subscriptions", s -> differentSubscriptions(s, "group.protocol=classic"));
        all.add("classic.no-common-assignor", ClassicGroups::noCommonAssignor);
        all.add("classic.static-fenced", s -> staticFenced(s, STANDARD + "RangeAssignor"));
        all.add("classic.static-fenced-custom", s -> staticFenced(s, CUSTOM));
        all.add("classic.static-returns", s -> staticReturns(s, "group.protocol=classic"));
        all.add("classic.slow-member", s -> slowMember(s, "group.protocol=classic"));
        all.add("classic.restart-1", s -> restart(s, 1));
        all.add("classic.restart-4", s -> restart(s, 4));
        all.add("classic.commit-unsubscribed", s -> commitUnsubscribed(s, "group.protocol=classic"));
        all.add("classic.session-timeout-range", ClassicGroups::sessionTimeoutRange);
    }

    static List<KafkaConsumer<String, String>> members(Scenario s, int count, List<String> topics, String... settings) {
        List<KafkaConsumer<String, String>> members = new ArrayList<>();
        for (int index = 0; index < count; index++) {
            members.add(s.member(settings));
            members.get(index).subscribe(topics);
        }
        return members;
    }

    /** Closes a member while the others keep polling, because its last requests may wait for a rebalance. */
    static void leave(Scenario s, KafkaConsumer<String, String> member, List<KafkaConsumer<String, String>> others) throws Exception {
        Thread closing = new Thread(member::close);
        closing.start();
        s.await("the member has left", () -> {
            others.forEach(other -> other.poll(Scenario.POLL));
            return !closing.isAlive();
        });
    }

    static void rebalance(Scenario s, String... settings) throws Exception {
        s.topic(6);
        var members = members(s, 1, List.of(s.name), settings);
        s.settle("one member", "[6]", () -> Scenario.shares(members));
        members.addAll(members(s, 2, List.of(s.name), settings));
        s.settle("three members", "[2, 2, 2]", () -> Scenario.shares(members));
        leave(s, members.remove(0), members);
        s.settle("one has left", "[3, 3]", () -> Scenario.shares(members));
        s.settle("state", "Stable", () -> Scenario.shares(members) == null ? null : s.group().groupState());
        s.note("assignor", () -> s.group().partitionAssignor());
    }

    static void sixTopics(Scenario s, String shares, String... settings) throws Exception {
        List<String> topics = IntStream.range(0, 6).mapToObj(index -> s.name + "-" + index).toList();
        s.create(topics.stream().map(topic -> new NewTopic(topic, 1, (short) 1)).toArray(NewTopic[]::new));
        var members = members(s, 3, topics, settings);
        s.settle("shares", shares, () -> Scenario.shares(members));
    }

    static void differentSubscriptions(Scenario s, String protocol) throws Exception {
        s.create(new NewTopic(s.name + "-a", 1, (short) 3), new NewTopic(s.name + "-b", 2, (short) 3));
        var members = members(s, 1, List.of(s.name + "-a"), protocol);
        members.addAll(members(s, 1, List.of(s.name + "-b"), protocol));
        s.settle("shares", "[1, 2]", () -> Scenario.shares(members));
        s.note("first", () -> members.get(0).assignment());
        members.get(1).subscribe(List.of(s.name + "-a"));
        s.settle("after a new subscription", "[0, 1]", () -> Scenario.shares(members));
    }

    private static void customAssignor(Scenario s) throws Exception {
        s.topic(3);
        s.fill(s.partition(1), 2);
        var members = members(s, 1, List.of(s.name), CUSTOM);
        s.note("read", () -> s.values(members.get(0), 2));
        members.get(0).commitSync(Map.of(s.partition(1), new OffsetAndMetadata(2, "custom")));
        s.note("committed", s::committed);
        members.addAll(members(s, 1, List.of(s.name), CUSTOM));
        s.settle("user data", "[members: 1, members: 2]",
                () -> Scenario.shares(members) == null ? null : Scenario.sorted(LastTakesAll.RECEIVED.get(s.name)));
        s.settle("shares", "[0, 3]", () -> Scenario.shares(members));
        s.note("assignor", () -> s.group().partitionAssignor());
        s.note("described", () -> Scenario.sorted(s.group().members(), member -> member.assignment().topicPartitions().size()));
        long generation = members.get(0).groupMetadata().generationId();
        members.get(0).enforceRebalance("test");
        s.settle("enforceRebalance", "true",
                () -> Scenario.shares(members) != null && members.get(1).groupMetadata().generationId() > generation);
    }

    private static void noCommonAssignor(Scenario s) throws Exception {
        s.topic(1);
        var members = members(s, 1, List.of(s.name), STANDARD + "RangeAssignor");
        s.settle("first", "[1]", () -> Scenario.shares(members));
        var custom = members(s, 1, List.of(s.name), CUSTOM).get(0);
        s.check("custom", () -> s.await("it joins", () -> {
            Scenario.shares(List.of(members.get(0), custom));
            return custom.groupMetadata().generationId() > 0;
        }));
    }

    private static void staticFenced(Scenario s, String assignor) throws Exception {
        s.topic(2);
        var first = members(s, 1, List.of(s.name), assignor, "group.instance.id=one");
        s.settle("first", "[2]", () -> Scenario.shares(first));
        var second = members(s, 1, List.of(s.name), assignor, "group.instance.id=one");
        s.settle("second", "[2]", () -> Scenario.shares(second));
        s.failure("the first is fenced", first.get(0));
        s.note("members", () -> Scenario.sorted(s.group().members(), member -> member.groupInstanceId()));
    }

    static void staticReturns(Scenario s, String protocol) throws Exception {
        s.topic(4);
        var members = members(s, 1, List.of(s.name), protocol, "group.instance.id=one");
        members.addAll(members(s, 1, List.of(s.name), protocol, "group.instance.id=two"));
        s.settle("shares", "[2, 2]", () -> Scenario.shares(members));
        Set<TopicPartition> before = members.get(1).assignment();
        leave(s, members.remove(1), members);
        s.note("members while it is away", () -> Scenario.sorted(s.group().members(), member -> member.groupInstanceId()));
        s.note("shares while it is away", () -> Scenario.shares(members));
        members.addAll(members(s, 1, List.of(s.name), protocol, "group.instance.id=two"));
        s.settle("shares after its return", "[2, 2]", () -> Scenario.shares(members));
        s.note("same partitions", () -> members.get(1).assignment().equals(before));
    }

    static void slowMember(Scenario s, String protocol) throws Exception {
        s.topic(2);
        var slow = members(s, 1, List.of(s.name), protocol, "max.poll.interval.ms=5000");
        s.settle("alone", "[2]", () -> Scenario.shares(slow));
        var other = members(s, 1, List.of(s.name), protocol);
        s.settle("the other takes over", "[2]", () -> Scenario.shares(other));
        s.note("its commit is refused",
                () -> !s.outcome(() -> commit(slow.get(0), s.partition(0))).equals("ok") && s.committed().isEmpty());
    }

    /** A consumer joins while the session of its previous process lasts. */
    private static void restart(Scenario s, int partitions) throws Exception {
        s.topic(partitions);
        Wire crashed = s.coordinator(s.name);
        var joined = crashed.send("JoinGroup", 3, Requests.join(s, "consumer", 10_000, 60_000), "");
        String sync = "{groupId: '%s', memberId: %s, generationId: %s}";
        crashed.send("SyncGroup", 2, sync, s.name, joined.get("memberId"), joined.get("generationId"));

        List<Integer> assigned = new ArrayList<>();
        var restarted = s.member();
        restarted.subscribe(List.of(s.name), new ConsumerRebalanceListener() {
            @Override
            public void onPartitionsAssigned(Collection<TopicPartition> added) {
                assigned.add(added.size());
            }

            @Override
            public void onPartitionsRevoked(Collection<TopicPartition> revoked) {}
        });
        s.await("it has an assignment", () -> restarted.poll(Scenario.POLL) != null && !assigned.isEmpty());
        s.note("first assignment", () -> assigned.get(0));
    }

    static void commitUnsubscribed(Scenario s, String protocol) throws Exception {
        var other = new TopicPartition(s.name + "-other", 0);
        s.create(new NewTopic(s.name, 1, (short) 3), new NewTopic(other.topic(), 1, (short) 3));
        var members = members(s, 1, List.of(s.name), protocol);
        s.settle("shares", "[1]", () -> Scenario.shares(members));
        s.note("commit", () -> commit(members.get(0), other));
        s.note("committed", s::committed);
    }

    private static String commit(KafkaConsumer<String, String> member, TopicPartition partition) {
        member.commitSync(Map.of(partition, new OffsetAndMetadata(0)));
        return "ok";
    }

    private static void sessionTimeoutRange(Scenario s) throws Exception {
        s.topic(1);
        for (String timeout : List.of("600", "7200000")) {
            var member = members(s, 1, List.of(s.name), "group.id=" + s.name + timeout, "session.timeout.ms=" + timeout).get(0);
            s.check(timeout + " ms", () -> s.await("it joins", () -> Scenario.shares(List.of(member)).contains(1)));
        }
    }

    /** An assignor that no broker implements. It also sends data of its own to the members. */
    public static final class LastTakesAll implements ConsumerPartitionAssignor {
        static final Map<String, Set<String>> RECEIVED = new ConcurrentHashMap<>();

        public LastTakesAll() {}

        @Override
        public String name() {
            return "last-takes-all";
        }

        @Override
        public GroupAssignment assign(Cluster cluster, GroupSubscription group) {
            var members = group.groupSubscription();
            String last = members.keySet().stream().max(String::compareTo).orElseThrow();
            List<TopicPartition> all = members.get(last).topics().stream()
                    .flatMap(topic -> cluster.partitionsForTopic(topic).stream())
                    .map(info -> new TopicPartition(info.topic(), info.partition()))
                    .toList();
            Map<String, Assignment> assignments = new HashMap<>();
            for (String member : members.keySet()) {
                ByteBuffer data = StandardCharsets.UTF_8.encode("members: " + members.size());
                assignments.put(member, new Assignment(member.equals(last) ? all : List.of(), data));
            }
            return new GroupAssignment(assignments);
        }

        @Override
        public void onAssignment(Assignment assignment, ConsumerGroupMetadata group) {
            String data = assignment.userData() == null ? "none" : StandardCharsets.UTF_8.decode(assignment.userData()).toString();
            RECEIVED.computeIfAbsent(group.groupId(), name -> ConcurrentHashMap.newKeySet()).add(data);
        }
    }
}
