import java.time.Duration;
import java.util.Collection;
import java.util.Map;
import java.util.regex.Pattern;
import org.apache.kafka.clients.consumer.ConsumerRebalanceListener;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/**
 * PatternReader BROKERS PATTERN: reads the topics that match a regular expression, until it is killed. It prints
 * "assigned TOPIC..." after each rebalance, and "record TOPIC PARTITION OFFSET VALUE" once it has committed a record.
 */
public final class PatternReader {
    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0],
                "group.id", "java-pattern",
                "auto.offset.reset", "earliest",
                "enable.auto.commit", "false",
                "heartbeat.interval.ms", "200",
                "metadata.max.age.ms", "200");

        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(Pattern.compile(arguments[1]), new ConsumerRebalanceListener() {
                @Override
                public void onPartitionsRevoked(Collection<TopicPartition> partitions) {}

                @Override
                public void onPartitionsAssigned(Collection<TopicPartition> partitions) {
                    var topics = consumer.assignment().stream().map(TopicPartition::topic).distinct().toList();
                    System.out.println("assigned " + String.join(" ", topics));
                }
            });

            while (true) {
                var records = consumer.poll(Duration.ofMillis(50));
                if (!records.isEmpty()) {
                    consumer.commitSync(records.nextOffsets());
                }
                for (var record : records) {
                    System.out.println("record " + record.topic() + " " + record.partition() + " " + record.offset() + " " + record.value());
                }
            }
        }
    }
}
