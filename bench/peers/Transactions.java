// Transactional producers of Kafka's Java client, with default settings. transactions.rs starts this program, writes one command
// a line to it, and reads one line for each:
//   run ADDRESS TOPIC PARTITIONS PRODUCERS RECORDS BYTES MILLISECONDS  ->  ok RECORDS_COMMITTED NANOSECONDS LATENCY_NS...
//   finish ADDRESS TOPIC PARTITIONS RECORDS_EXPECTED                   ->  ok RECORDS_READ
// The response to a command that failed is its exception.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

public class Transactions {
    static final Duration READ_TIMEOUT = Duration.ofSeconds(60);
    static final ExecutorService THREADS = Executors.newCachedThreadPool();
    // By topic. They outlive a run, so that only the first one pays for connections and metadata.
    static final Map<String, List<KafkaProducer<byte[], byte[]>>> PRODUCERS = new HashMap<>();

    public static void main(String[] args) throws Exception {
        var commands = new BufferedReader(new InputStreamReader(System.in));
        for (String line; (line = commands.readLine()) != null; ) {
            String[] words = line.split(" ");
            int[] n = IntStream.range(3, words.length).map(at -> Integer.parseInt(words[at])).toArray();
            try {
                System.out.println("ok " + (words[0].equals("run")
                        ? run(words[1], words[2], n[0], n[1], n[2], n[3], n[4])
                        : finish(words[1], words[2], n[0], n[1])));
            } catch (Exception error) {
                error.printStackTrace();
                System.out.println(error.toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    static String run(String address, String topic, int partitions, int count, int records, int bytes, int ms) throws Exception {
        var producers = PRODUCERS.computeIfAbsent(topic, key -> new ArrayList<>());
        while (producers.size() < count) {
            Map<String, Object> settings = Map.of("bootstrap.servers", address, "transactional.id", topic + "-" + producers.size());
            var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
            producer.initTransactions();
            producer.partitionsFor(topic);
            producers.add(producer);
        }
        var values = new byte[records][bytes];
        var random = new Random(1);
        for (byte[] value : values) random.nextBytes(value);

        long begun = System.nanoTime(), until = begun + ms * 1_000_000L;
        var work = new ArrayList<Callable<List<Long>>>();
        for (var producer : producers) work.add(() -> commitUntil(producer, topic, partitions, values, until));
        var latencies = new ArrayList<Long>();
        for (var done : THREADS.invokeAll(work)) latencies.addAll(done.get());
        long took = System.nanoTime() - begun;

        var response = new StringBuilder().append((long) latencies.size() * records).append(' ').append(took);
        for (long latency : latencies) response.append(' ').append(latency);
        return response.toString();
    }

    // Returns how long each transaction took. A commit throws if any record of its transaction failed.
    static List<Long> commitUntil(KafkaProducer<byte[], byte[]> producer, String topic, int partitions, byte[][] values, long until) {
        var latencies = new ArrayList<Long>();
        for (long since; (since = System.nanoTime()) - until < 0; ) {
            producer.beginTransaction();
            for (int at = 0; at < values.length; at++) producer.send(new ProducerRecord<>(topic, at % partitions, null, values[at]));
            producer.commitTransaction();
            latencies.add(System.nanoTime() - since);
        }
        return latencies;
    }

    // Closes the topic's producers, and counts its committed records.
    static long finish(String address, String topic, int partitions, int expected) {
        PRODUCERS.remove(topic).forEach(KafkaProducer::close);
        Map<String, Object> settings =
                Map.of("bootstrap.servers", address, "isolation.level", "read_committed", "max.poll.records", 100_000);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            var all = IntStream.range(0, partitions).mapToObj(partition -> new TopicPartition(topic, partition)).toList();
            consumer.assign(all);
            consumer.seekToBeginning(all);
            long read = 0, until = System.nanoTime() + READ_TIMEOUT.toNanos();
            // A commit may return before its markers are written, so the end offsets alone do not say when to stop.
            while (System.nanoTime() - until < 0 && (read < expected || !isAtEnd(consumer, all))) {
                read += consumer.poll(Duration.ofMillis(100)).count();
            }
            return read;
        }
    }

    static boolean isAtEnd(KafkaConsumer<?, ?> consumer, List<TopicPartition> all) {
        return consumer.endOffsets(all).entrySet().stream().allMatch(end -> consumer.position(end.getKey()) >= end.getValue());
    }
}
