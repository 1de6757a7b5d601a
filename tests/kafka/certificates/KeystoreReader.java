import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

/** KeystoreReader TOPIC NAME=VALUE...: prints a topic's values until the consumer fails, and then the exception's type. */
public final class KeystoreReader {
    private KeystoreReader() {}

    public static void main(String[] arguments) {
        Map<String, Object> settings = new HashMap<>();
        for (String pair : List.of(arguments).subList(1, arguments.length)) {
            settings.put(pair.split("=", 2)[0], pair.split("=", 2)[1]);
        }

        var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
        consumer.subscribe(List.of(arguments[0]));
        try {
            while (true) {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> System.out.println(record.value()));
            }
        } catch (RuntimeException error) {
            System.out.println(error.getClass().getSimpleName());
            System.exit(0);
        }
    }
}
