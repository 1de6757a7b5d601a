import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Future;
import java.util.concurrent.TimeUnit;
import org.apache.kafka.clients.consumer.ConsumerGroupMetadata;
import org.apache.kafka.clients.consumer.OffsetAndMetadata;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringSerializer;

/** A producer with version 2 of the transaction protocol. transactor.py describes its arguments and commands. */
public final class Transactor {
    private final Map<String, Object> settings;
    private final String topic;
    private final String group;
    private final List<Future<?>> sent = new ArrayList<>();
    private KafkaProducer<String, String> producer;

    private Transactor(String[] arguments) {
        topic = arguments[1];
        group = arguments[3];
        settings = Map.of("bootstrap.servers", arguments[0], "transactional.id", arguments[2], "transaction.timeout.ms", arguments[4],
                "request.timeout.ms", 6_000, "delivery.timeout.ms", 15_000, "max.block.ms", 20_000, "enable.metrics.push", false);
    }

    public static void main(String[] arguments) throws Exception {
        Transactor transactor = new Transactor(arguments);
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            try {
                transactor.perform(line.split(" "));
                System.out.println("ok");
            } catch (Exception thrown) {
                thrown.printStackTrace();
                Throwable cause = thrown;
                while (cause.getCause() != null) {
                    cause = cause.getCause();
                }
                System.out.println(cause.getClass().getSimpleName());
            }
        }
        System.exit(0);
    }

    @SuppressWarnings("removal")
    private void perform(String[] words) throws Exception {
        switch (words[0]) {
            case "init" -> {
                if (producer != null) {
                    producer.close(Duration.ZERO);
                }
                producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer());
                producer.initTransactions();
            }
            case "begin" -> {
                sent.clear();
                producer.beginTransaction();
            }
            case "send" -> sent.add(producer.send(new ProducerRecord<>(topic, Integer.valueOf(words[1]), null, words[2])));
            case "flush" -> {
                for (Future<?> one : sent) {
                    one.get(20, TimeUnit.SECONDS);
                }
            }
            case "offsets" -> {
                Map<TopicPartition, OffsetAndMetadata> offsets = new HashMap<>();
                for (int index = 2; index < words.length; index++) {
                    offsets.put(new TopicPartition(topic, Integer.parseInt(words[index])), new OffsetAndMetadata(Long.parseLong(words[1])));
                }
                producer.sendOffsetsToTransaction(offsets, new ConsumerGroupMetadata(group));
            }
            case "commit" -> producer.commitTransaction();
            case "abort" -> producer.abortTransaction();
            default -> throw new AssertionError(words[0]);
        }
    }
}
