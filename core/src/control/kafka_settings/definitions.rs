//! The topic settings of Apache Kafka 4.1: names, types, valid values, and this broker's defaults.

use crate::limits::{KAFKA_SETTING_BYTES_MAX, PARTITIONS_MAX};

/// The type and valid values of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// `true` or `false`.
    Boolean,
    /// A 32-bit number in an inclusive range.
    Int(i32, i32),
    /// A 64-bit number with a minimum.
    Long(i64),
    /// A fraction from 0 to 1.
    Ratio,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A list of `compact` and `delete`.
    Policies,
    /// A list of `partition:broker`, or `*`.
    Replicas,
}

/// The definition of one Kafka topic setting: its name, type and default.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    pub name: &'static str,
    pub kind: Kind,
    /// The value that applies if a topic does not set this setting.
    pub default: &'static str,
    /// The name of the broker setting that holds the default; empty if there is none.
    pub broker_name: &'static str,
}

const fn define(
    name: &'static str,
    kind: Kind,
    default: &'static str,
    broker_name: &'static str,
) -> Definition {
    Definition {
        name,
        kind,
        default,
        broker_name,
    }
}

const UNLIMITED: &str = "9223372036854775807";
const CODECS: Kind = Kind::Word(&["uncompressed", "zstd", "lz4", "snappy", "gzip", "producer"]);
const TIMESTAMPS: Kind = Kind::Word(&["CreateTime", "LogAppendTime"]);

/// All settings, sorted by name.
pub const DEFINITIONS: [Definition; 34] = [
    define(
        "cleanup.policy",
        Kind::Policies,
        "delete",
        "log.cleanup.policy",
    ),
    define(
        "compression.gzip.level",
        Kind::Int(-1, 9),
        "-1",
        "compression.gzip.level",
    ),
    define(
        "compression.lz4.level",
        Kind::Int(1, 17),
        "9",
        "compression.lz4.level",
    ),
    define("compression.type", CODECS, "producer", "compression.type"),
    define(
        "compression.zstd.level",
        Kind::Int(-131_072, 22),
        "3",
        "compression.zstd.level",
    ),
    define(
        "delete.retention.ms",
        Kind::Long(0),
        "86400000",
        "log.cleaner.delete.retention.ms",
    ),
    define(
        "errors.deadletterqueue.group.enable",
        Kind::Boolean,
        "false",
        "",
    ),
    define(
        "file.delete.delay.ms",
        Kind::Long(0),
        "60000",
        "log.segment.delete.delay.ms",
    ),
    define(
        "flush.messages",
        Kind::Long(1),
        UNLIMITED,
        "log.flush.interval.messages",
    ),
    define(
        "flush.ms",
        Kind::Long(0),
        UNLIMITED,
        "log.flush.interval.ms",
    ),
    define(
        "follower.replication.throttled.replicas",
        Kind::Replicas,
        "",
        "",
    ),
    define(
        "index.interval.bytes",
        Kind::Int(0, i32::MAX),
        "4096",
        "log.index.interval.bytes",
    ),
    define(
        "leader.replication.throttled.replicas",
        Kind::Replicas,
        "",
        "",
    ),
    define(
        "local.retention.bytes",
        Kind::Long(-2),
        "-2",
        "log.local.retention.bytes",
    ),
    define(
        "local.retention.ms",
        Kind::Long(-2),
        "-2",
        "log.local.retention.ms",
    ),
    define(
        "max.compaction.lag.ms",
        Kind::Long(1),
        UNLIMITED,
        "log.cleaner.max.compaction.lag.ms",
    ),
    define(
        "max.message.bytes",
        Kind::Int(0, i32::MAX),
        "1048588",
        "message.max.bytes",
    ),
    define(
        "message.timestamp.after.max.ms",
        Kind::Long(0),
        UNLIMITED,
        "log.message.timestamp.after.max.ms",
    ),
    define(
        "message.timestamp.before.max.ms",
        Kind::Long(0),
        UNLIMITED,
        "log.message.timestamp.before.max.ms",
    ),
    define(
        "message.timestamp.type",
        TIMESTAMPS,
        "CreateTime",
        "log.message.timestamp.type",
    ),
    define(
        "min.cleanable.dirty.ratio",
        Kind::Ratio,
        "0.5",
        "log.cleaner.min.cleanable.ratio",
    ),
    define(
        "min.compaction.lag.ms",
        Kind::Long(0),
        "0",
        "log.cleaner.min.compaction.lag.ms",
    ),
    define(
        "min.insync.replicas",
        Kind::Int(1, i32::MAX),
        "1",
        "min.insync.replicas",
    ),
    define("preallocate", Kind::Boolean, "false", "log.preallocate"),
    define("remote.log.copy.disable", Kind::Boolean, "false", ""),
    define("remote.log.delete.on.disable", Kind::Boolean, "false", ""),
    define("remote.storage.enable", Kind::Boolean, "false", ""),
    define(
        "retention.bytes",
        Kind::Long(i64::MIN),
        "-1",
        "log.retention.bytes",
    ),
    define("retention.ms", Kind::Long(-1), "-1", "log.retention.ms"),
    define(
        "segment.bytes",
        Kind::Int(1 << 20, i32::MAX),
        "1073741824",
        "log.segment.bytes",
    ),
    define(
        "segment.index.bytes",
        Kind::Int(4, i32::MAX),
        "10485760",
        "log.index.size.max.bytes",
    ),
    define(
        "segment.jitter.ms",
        Kind::Long(0),
        "0",
        "log.roll.jitter.ms",
    ),
    define("segment.ms", Kind::Long(1), "604800000", "log.roll.ms"),
    define(
        "unclean.leader.election.enable",
        Kind::Boolean,
        "false",
        "unclean.leader.election.enable",
    ),
];

impl Kind {
    /// Returns a value as Kafka reports it, or an error that describes the valid values.
    pub(super) fn normalize(self, value: &str) -> Result<String, String> {
        if value.len() > KAFKA_SETTING_BYTES_MAX {
            return Err(format!("at most {KAFKA_SETTING_BYTES_MAX} bytes long"));
        }
        let value = value.trim();
        let number = |min: i64, max: i64| {
            let number = value
                .parse::<i64>()
                .ok()
                .filter(|number| (min..=max).contains(number));
            number
                .map(|number| number.to_string())
                .ok_or_else(|| format!("a whole number from {min} to {max}"))
        };
        let list = |is_valid: bool, expected: &str| {
            if is_valid {
                Ok(items(value).join(","))
            } else {
                Err(expected.to_owned())
            }
        };
        match self {
            Self::Boolean => Some(value.to_ascii_lowercase())
                .filter(|word| word == "true" || word == "false")
                .ok_or_else(|| "true or false".to_owned()),
            Self::Int(min, max) => number(min.into(), max.into()),
            Self::Long(min) => number(min, i64::MAX),
            Self::Ratio => {
                let ratio = value
                    .parse::<f64>()
                    .ok()
                    .filter(|ratio| (0.0..=1.0).contains(ratio));
                ratio
                    .map(|ratio| format!("{ratio:?}"))
                    .ok_or_else(|| "a number from 0 to 1".to_owned())
            }
            Self::Word(words) if words.contains(&value) => Ok(value.to_owned()),
            Self::Word(words) => Err(format!("one of {}", words.join(", "))),
            Self::Policies => list(
                items(value)
                    .iter()
                    .all(|item| ["compact", "delete"].contains(item)),
                "compact, delete, or both with a comma between them",
            ),
            Self::Replicas => list(
                value == "*" || items(value).into_iter().all(is_replica),
                &format!(
                    "* or a list such as 0:1,0:2 of partitions below {PARTITIONS_MAX} and their brokers"
                ),
            ),
        }
    }
}

fn is_replica(item: &str) -> bool {
    item.split_once(':').is_some_and(|(partition, broker)| {
        partition
            .parse::<u32>()
            .is_ok_and(|index| index < PARTITIONS_MAX)
            && broker.parse::<u32>().is_ok()
    })
}

/// Returns the distinct items of a list, in order.
pub(super) fn items(list: &str) -> Vec<&str> {
    let mut seen = std::collections::BTreeSet::new();
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty() && seen.insert(*item))
        .collect()
}
