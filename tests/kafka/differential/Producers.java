import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Set;
import java.util.concurrent.Future;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.clients.producer.RecordMetadata;

/** Scenarios of the Java producer. */
final class Producers {
    static void register(Differential all) {
        all.add("produce.records", Producers::records);
        all.add("produce.acks", Producers::acks);
        all.add("produce.compression", Producers::compression);
        all.add("produce.keys", Producers::keys);
        all.add("produce.order", Producers::order);
        all.add("produce.errors", Producers::errors);
        all.add("produce.size-limit", Producers::sizeLimit);
        all.add("produce.compressed-size", Producers::compressedSize);
        all.add("produce.large-record", Producers::largeRecord);
        all.add("produce.append-time", Producers::appendTime);
        all.add("produce.creates-topic", Producers::createsTopic);
    }

    private static void records(Scenario s) throws Exception {
        s.topic(1);
        var producer = s.producer();
        String[][] pairs = {{"k", "text"}, {null, "{ \"a\": 1.0 }"}, {"", ""}, {"k", null}, {"\u00fc", "null"}, {"k", "\"quoted\""}};
        for (int index = 0; index < pairs.length; index++) {
            var record = new ProducerRecord<>(s.name, 0, 1_000L - index, pairs[index][0], pairs[index][1]);
            if (index == 0) {
                record.headers().add("b", new byte[] {1}).add("a", null).add("b", new byte[] {-1, 0}).add("", new byte[0]);
            }
            RecordMetadata sent = Scenario.get(producer.send(record));
            s.note("sent " + index, () -> List.of(sent.partition(), sent.offset(), sent.timestamp()));
        }
        for (var record : s.read(pairs.length)) {
            var headers = Arrays.stream(record.headers().toArray()).map(one -> one.key() + ":" + Arrays.toString(one.value()));
            s.note("read " + record.offset(), () -> Arrays.asList(quoted(record.key()), quoted(record.value()),
                    record.timestamp(), record.timestampType(), record.leaderEpoch().isPresent(), headers.toList()));
        }
        s.note("partitionsFor", () -> Scenario.sorted(producer.partitionsFor(s.name),
                info -> List.of(info.partition(), info.replicas().length, info.leader() != null, info.offlineReplicas().length)));
    }

    private static String quoted(String text) {
        return text == null ? "absent" : "<" + new String(text.getBytes(StandardCharsets.UTF_8), StandardCharsets.US_ASCII)
                .replace('\ufffd', '?') + ">";
    }

    private static void acks(Scenario s) throws Exception {
        s.topic(1);
        for (String acks : List.of("all", "1", "0")) {
            var producer = s.producer("acks=" + acks, "enable.idempotence=false");
            s.note("acks " + acks, () -> Scenario.get(producer.send(new ProducerRecord<>(s.name, acks))).offset());
        }
        s.note("read", () -> s.read(3).stream().map(ConsumerRecord::value).toList());
    }

    private static void compression(Scenario s) throws Exception {
        s.topic(1);
        List<String> sent = new ArrayList<>();
        for (String codec : List.of("none", "gzip", "snappy", "lz4", "zstd")) {
            sent.add(codec.repeat(500));
            var producer = s.producer("compression.type=" + codec);
            s.note(codec, () -> Scenario.get(producer.send(new ProducerRecord<>(s.name, codec.repeat(500)))).offset());
        }
        s.note("read unchanged", () -> s.read(5).stream().map(ConsumerRecord::value).toList().equals(sent));
    }

    private static void keys(Scenario s) throws Exception {
        s.topic(5);
        var producer = s.producer();
        for (String key : List.of("a", "b", "customer-17", "")) {
            s.note("partition of '" + key + "'", () -> Scenario.get(producer.send(new ProducerRecord<>(s.name, key, "v"))).partition());
        }
    }

    private static void order(Scenario s) throws Exception {
        s.topic(1);
        var producer = s.producer("batch.size=200", "linger.ms=0");
        List<Future<RecordMetadata>> sent = new ArrayList<>();
        for (int index = 0; index < 500; index++) {
            sent.add(producer.send(new ProducerRecord<>(s.name, String.valueOf(index))));
        }
        producer.flush();
        s.note("last offset", () -> Scenario.get(sent.get(499)).offset());
        s.note("misplaced", () -> s.read(500).stream().filter(one -> one.offset() != Long.parseLong(one.value())).count());
    }

    private static void errors(Scenario s) throws Exception {
        s.topic(1, "cleanup.policy=compact");
        s.note("no key in a compacted topic", () -> s.producer().send(new ProducerRecord<>(s.name, "v")));
        s.note("invalid topic name", () -> s.producer().send(new ProducerRecord<>("not valid!", "v")));
        s.note("unknown partition", () -> s.producer("max.block.ms=1000").send(new ProducerRecord<>(s.name, 7, "k", "v")));
    }

    private static void sizeLimit(Scenario s) throws Exception {
        s.topic(1, "max.message.bytes=50000");
        var producer = s.producer();
        s.note("below", () -> producer.send(new ProducerRecord<>(s.name, "x".repeat(49_000))));
        s.note("above", () -> producer.send(new ProducerRecord<>(s.name, "x".repeat(51_000))));
        s.note("afterwards", () -> producer.send(new ProducerRecord<>(s.name, "x")));
    }

    private static void compressedSize(Scenario s) throws Exception {
        s.topic(1);
        var record = new ProducerRecord<String, String>(s.name, "x".repeat(2_000_000));
        s.note("uncompressed", () -> s.producer("max.request.size=20000000").send(record));
        s.note("compressed", () -> s.producer("max.request.size=20000000", "compression.type=gzip").send(record));
        s.note("read", () -> s.read(1).get(0).value().length());
    }

    private static void largeRecord(Scenario s) throws Exception {
        s.topic(1, "max.message.bytes=10485760");
        var producer = s.producer("max.request.size=20000000");
        s.note("5 MB", () -> producer.send(new ProducerRecord<>(s.name, "x".repeat(5_000_000))));
        s.note("11 MB", () -> producer.send(new ProducerRecord<>(s.name, "x".repeat(11_000_000))));
        s.note("read", () -> s.read(1).get(0).value().length());
        for (String codec : List.of("gzip", "snappy", "lz4", "zstd")) {
            var compressing = s.producer("max.request.size=20000000", "compression.type=" + codec);
            s.note("10 MB with " + codec, () -> compressing.send(new ProducerRecord<>(s.name, "x".repeat(10_000_000))));
            compressing.close();
        }
        var batching = s.producer("max.request.size=20000000", "batch.size=8000000", "linger.ms=60000");
        for (int index = 0; index < 6; index++) {
            batching.send(new ProducerRecord<>(s.name, "x".repeat(1_000_000)));
        }
        batching.close();
        s.note("read all", () -> s.read(11).stream().map(record -> record.value().length()).toList());
    }

    private static void appendTime(Scenario s) throws Exception {
        s.topic(1, "message.timestamp.type=LogAppendTime");
        RecordMetadata sent = Scenario.get(s.producer().send(new ProducerRecord<>(s.name, 0, 5L, "k", "v")));
        var read = s.read(1).get(0);
        s.note("type", read::timestampType);
        s.note("timestamp is replaced", () -> read.timestamp() > 1_000_000_000_000L);
        s.note("the producer learns it", () -> sent.timestamp() == read.timestamp());
    }

    private static void createsTopic(Scenario s) throws Exception {
        s.note("sent", () -> Scenario.get(s.producer().send(new ProducerRecord<>(s.name, "v"))).offset());
        s.awaitKnown(s.name);
        s.note("partitions", () -> s.describe(s.name).partitions().size());
        s.note("replicas", () -> s.describe(s.name).partitions().get(0).replicas().size());
        s.note("a consumer that forbids creation", () -> s.consumer().partitionsFor(s.name + "-other"));
        s.barrier();
        s.note("topics", () -> Scenario.sorted(Scenario.get(s.admin().listTopics().names()).stream()
                .filter(Set.of(s.name, s.name + "-other")::contains).toList()));
    }
}
