import java.util.Collection;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.admin.AlterConfigOp;
import org.apache.kafka.clients.admin.AlterConfigOp.OpType;
import org.apache.kafka.clients.admin.AlterConfigsOptions;
import org.apache.kafka.clients.admin.Config;
import org.apache.kafka.clients.admin.ConfigEntry;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.config.ConfigResource;

/** Scenarios of topic settings. */
final class Settings {
    /** What applications, Streams, Connect and MirrorMaker commonly set. */
    private static final List<String> USUAL = List.of(
            "cleanup.policy=delete", "cleanup.policy=compact", "cleanup.policy=compact,delete", "compression.type=producer",
            "compression.type=zstd", "delete.retention.ms=3600000", "file.delete.delay.ms=1000", "flush.messages=1", "flush.ms=1000",
            "index.interval.bytes=8192", "max.compaction.lag.ms=86400000", "max.message.bytes=1048588", "max.message.bytes=10485760",
            "message.timestamp.type=CreateTime", "message.timestamp.type=LogAppendTime", "message.timestamp.after.max.ms=3600000",
            "message.timestamp.before.max.ms=9223372036854775807", "min.cleanable.dirty.ratio=0.1", "min.compaction.lag.ms=60000",
            "min.insync.replicas=1", "min.insync.replicas=2", "min.insync.replicas=3", "preallocate=false", "retention.bytes=-1",
            "retention.bytes=1000000", "retention.ms=-1", "retention.ms=1500", "retention.ms=604800000", "segment.bytes=52428800",
            "segment.index.bytes=1048576", "segment.jitter.ms=1000", "segment.ms=600000", "unclean.leader.election.enable=false",
            "unclean.leader.election.enable=true");

    static void register(Differential all) {
        all.add("settings.create", Settings::create);
        all.add("settings.defaults", Settings::defaults);
        all.add("settings.incremental", Settings::incremental);
        all.add("settings.errors", Settings::errors);
        all.add("settings.take-effect", Settings::takeEffect);
    }

    private static ConfigResource topic(String name) {
        return new ConfigResource(ConfigResource.Type.TOPIC, name);
    }

    private static Config describe(Scenario s, ConfigResource resource) throws Exception {
        return Scenario.get(s.admin().describeConfigs(List.of(resource)).all()).get(resource);
    }

    /** The settings that are set on the topic itself. */
    private static List<String> overrides(Scenario s, String name) throws Exception {
        var entries = describe(s, topic(name)).entries().stream();
        return Scenario.sorted(entries.filter(entry -> entry.source() == ConfigEntry.ConfigSource.DYNAMIC_TOPIC_CONFIG).toList(),
                entry -> entry.name() + "=" + entry.value());
    }

    private static Map<ConfigResource, Collection<AlterConfigOp>> change(String topic, OpType operation, String name, String value) {
        return Map.of(topic(topic), List.of(new AlterConfigOp(new ConfigEntry(name, value), operation)));
    }

    private static void alter(Scenario s, OpType operation, String name, String value) throws Exception {
        s.note(operation + " " + name + "=" + value, () -> {
            Scenario.get(s.admin().incrementalAlterConfigs(change(s.name, operation, name, value)).all());
            s.barrier();
            return overrides(s, s.name);
        });
    }

    private static void create(Scenario s) throws Exception {
        var topics = USUAL.stream()
                .map(setting -> new NewTopic(s.name + USUAL.indexOf(setting), 1, (short) 3).configs(Scenario.settings(setting)));
        var created = s.admin().createTopics(topics.toList());
        s.outcome(created::all);
        s.barrier();
        for (String setting : USUAL) {
            String name = s.name + USUAL.indexOf(setting);
            s.note(setting, () -> {
                Scenario.get(created.values().get(name));
                return overrides(s, name);
            });
        }
    }

    private static void defaults(Scenario s) throws Exception {
        s.topic(1);
        s.note("overrides", () -> overrides(s, s.name));
        Config config = describe(s, topic(s.name));
        for (String name : List.of("cleanup.policy", "compression.type", "delete.retention.ms", "max.message.bytes",
                "message.timestamp.after.max.ms", "message.timestamp.type", "min.compaction.lag.ms",
                "min.insync.replicas", "retention.bytes", "retention.ms",
                "segment.bytes", "unclean.leader.election.enable")) {
            s.note(name, () -> config.get(name).value() + " " + config.get(name).type());
        }
        Config broker = describe(s, new ConfigResource(ConfigResource.Type.BROKER, "1"));
        for (String name : List.of("auto.create.topics.enable", "default.replication.factor", "num.partitions")) {
            s.note("broker " + name, () -> broker.get(name).value());
        }
    }

    private static void incremental(Scenario s) throws Exception {
        s.topic(1, "segment.ms=600000");
        var validate = new AlterConfigsOptions().validateOnly(true);
        s.note("validate", () -> s.admin().incrementalAlterConfigs(change(s.name, OpType.SET, "retention.bytes", "5000000"), validate).all());
        alter(s, OpType.SET, "retention.ms", "7200000");
        alter(s, OpType.DELETE, "segment.ms", null);
        alter(s, OpType.APPEND, "cleanup.policy", "compact");
        alter(s, OpType.SUBTRACT, "cleanup.policy", "delete");
        alter(s, OpType.DELETE, "cleanup.policy", null);
        alter(s, OpType.DELETE, "retention.ms", null);
    }

    private static void errors(Scenario s) throws Exception {
        s.topic(1);
        alter(s, OpType.SET, "no.such", "1");
        alter(s, OpType.SET, "retention.ms", "soon");
        alter(s, OpType.SET, "retention.ms", "-2");
        alter(s, OpType.SET, "cleanup.policy", "shred");
        alter(s, OpType.SET, "segment.bytes", "1");
        alter(s, OpType.SET, "min.insync.replicas", "0");
        alter(s, OpType.APPEND, "retention.ms", "1");
        var admin = s.admin();
        s.note("alter an unknown topic", () -> admin.incrementalAlterConfigs(change(s.name + "-unknown", OpType.SET, "retention.ms", "1")).all());
        s.note("describe an unknown topic", () -> describe(s, topic(s.name + "-unknown")));
        var valid = new AlterConfigOp(new ConfigEntry("retention.ms", "7200000"), OpType.SET);
        var invalid = new AlterConfigOp(new ConfigEntry("segment.ms", "soon"), OpType.SET);
        s.note("one of two is invalid", () -> admin.incrementalAlterConfigs(Map.of(topic(s.name), List.of(valid, invalid))).all());
        s.note("repeated", () -> admin.incrementalAlterConfigs(Map.of(topic(s.name), List.of(valid, valid))).all());
        s.barrier();
        s.note("unchanged", () -> overrides(s, s.name));
    }

    private static void takeEffect(Scenario s) throws Exception {
        s.topic(1);
        var record = new ProducerRecord<>(s.name, 0, 5L, "k", "x".repeat(30_000));
        var producer = s.producer();
        s.note("before", () -> producer.send(record));
        alter(s, OpType.SET, "max.message.bytes", "20000");
        s.note("after", () -> producer.send(record));
    }
}
