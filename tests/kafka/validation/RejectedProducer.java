import java.util.ArrayList;
import java.util.Map;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Future;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;
import org.apache.kafka.common.serialization.StringSerializer;

/**
 * RejectedProducer BROKERS TOPIC: publishes the lines of its input with an idempotent producer, in small batches of which several are
 * in flight. It prints each line's offset, or its error.
 */
public final class RejectedProducer {
    public static void main(String[] arguments) throws Exception {
        Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0],
                "enable.idempotence", "true",
                "batch.size", "400",
                "retry.backoff.ms", "10");

        var results = new ArrayList<Future<RecordMetadata>>();
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (String line : new String(System.in.readAllBytes()).split("\n")) {
                results.add(producer.send(new ProducerRecord<>(arguments[1], line)));
            }
            producer.flush();
        }

        for (var result : results) {
            try {
                System.out.println(result.get().offset());
            } catch (ExecutionException error) {
                System.out.println(error.getCause());
            }
        }
    }
}
