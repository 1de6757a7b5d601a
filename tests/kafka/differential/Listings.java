import com.fasterxml.jackson.databind.JsonNode;
import java.util.ArrayList;
import java.util.List;
import java.util.Set;
import org.apache.kafka.clients.admin.DescribeTopicsOptions;
import org.apache.kafka.clients.admin.ListConfigResourcesOptions;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.common.config.ConfigResource;

/** Scenarios of DescribeTopicPartitions and ListConfigResources. */
final class Listings {
    static void register(Differential all) {
        all.add("listings.pages", Listings::pages);
        all.add("listings.resources", Listings::resources);
    }

    private static void pages(Scenario s) throws Exception {
        s.create(new NewTopic(s.name + "-a", 3, (short) 3), new NewTopic(s.name + "-b", 2, (short) 3));
        String cursor = "{topicName: '" + s.name + "-%s', partitionIndex: %d}";
        for (int limit : new int[] {2, 3, 4, 5}) {
            s.note("limit " + limit, () -> page(s, limit, "null"));
        }
        s.note("from the middle", () -> page(s, 2, cursor.formatted("a", 2)));
        s.note("from the second topic", () -> page(s, 9, cursor.formatted("b", 1)));
        s.note("from another topic", () -> page(s, 9, cursor.formatted("c", 0)));
        s.note("from a negative partition", () -> page(s, 9, cursor.formatted("a", -1)));

        var options = new DescribeTopicsOptions().partitionSizeLimitPerResponse(2);
        var described = Scenario.get(s.admin().describeTopics(List.of(s.name + "-a", s.name + "-b"), options).allTopicNames());
        s.note("by the admin client", () -> Scenario.sorted(described.values(), topic -> topic.partitions().size()));
        s.note("eligible leaders", () -> described.get(s.name + "-a").partitions().get(0).elr());
    }

    private static String page(Scenario s, int limit, String cursor) throws Exception {
        JsonNode page = s.broker(1).send("DescribeTopicPartitions", 0,
                "{topics: [{name: '%s-b'}, {name: '%1$s-a'}], responsePartitionLimit: %d, cursor: %s}", s.name, limit, cursor);
        List<String> topics = new ArrayList<>();
        for (JsonNode topic : page.get("topics")) {
            topics.add(topic.get("name").asText() + " " + topic.get("errorCode") + " " + topic.findValues("partitionIndex"));
        }
        return Scenario.sorted(topics) + " " + page.get("nextCursor");
    }

    private static void resources(Scenario s) throws Exception {
        s.topic(1);
        ShareGroups.configure(s, s.name, ShareGroups.EARLIEST);
        var options = new ListConfigResourcesOptions();
        var all = Scenario.get(s.admin().listConfigResources(Set.of(), options).all());
        s.note("own", () -> Scenario.sorted(all.stream().filter(one -> one.name().equals(s.name)).toList(), ConfigResource::type));
        for (var type : List.of(ConfigResource.Type.BROKER, ConfigResource.Type.CLIENT_METRICS, ConfigResource.Type.UNKNOWN)) {
            s.note(type.name(), () -> Scenario.sorted(Scenario.get(s.admin().listConfigResources(Set.of(type), options).all()), ConfigResource::name));
        }
    }
}
