import java.time.Duration;
import java.util.Map;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

/** CommittedReader BROKERS TOPIC PARTITIONS: prints "partition offset key value" for each committed record, until it is killed. */
public final class CommittedReader {
    private CommittedReader() {}

    public static void main(String[] arguments) {
        Map<String, Object> settings = Map.of("bootstrap.servers", arguments[0], "isolation.level", "read_committed",
                "auto.offset.reset", "earliest", "request.timeout.ms", 10_000, "enable.metrics.push", false);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            var partitions = IntStream.range(0, Integer.parseInt(arguments[2]));
            consumer.assign(partitions.mapToObj(index -> new TopicPartition(arguments[1], index)).toList());
            while (true) {
                for (var record : consumer.poll(Duration.ofSeconds(1))) {
                    System.out.println(record.partition() + " " + record.offset() + " " + record.key() + " " + record.value());
                }
            }
        }
    }
}
