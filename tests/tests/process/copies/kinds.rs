//! Every kind of state that brokers store, and what becomes of it in a copy.

use Probe::{Export, Get, KafkaOffset, Publish, RefusedPurge, Topic, Unfinished, Waiting};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Restore,
    Promotion,
}

/// A way to read a JSON document from a cluster.
#[derive(Clone, Copy, Debug)]
pub(super) enum Probe {
    Get(&'static str),
    /// A topic's settings as they are stored.
    Topic(&'static str),
    /// All entries of an export, for state that no other request shows.
    Export(&'static str),
    /// The jobs of a group and a topic that wait for their next attempt.
    Waiting(&'static str, &'static str),
    /// The offsets that will still run, of a group, a topic and a partition, below an end.
    Unfinished(&'static str, &'static str, u32, u64),
    /// What a Kafka client has committed for a group and a topic.
    KafkaOffset(&'static str, &'static str),
    /// The result of a publish with this path and idempotency key. Only the first stores a record.
    Publish(&'static str, &'static str),
    /// The reason why a topic cannot be purged.
    RefusedPurge(&'static str),
}

#[derive(Clone, Copy)]
pub(super) enum Fate {
    /// The copy must have the same values at these JSON pointers, which spaces separate. `{}`
    /// stands for each of the row's names, `*` for each element, and no pointer for the whole.
    Copied(Probe, &'static str),
    /// Why users do not miss it in a copy.
    Exempt(&'static str),
}

#[derive(Clone, Copy)]
pub(super) struct Kind {
    /// Fields, variants and SQLite tables. `Type::a b` is short for `Type::a Type::b`.
    pub(super) names: &'static str,
    pub(super) fate: Fate,
    /// The one way that does not copy it, with the reason.
    pub(super) except: Option<(Way, &'static str)>,
}

impl Kind {
    /// Returns each name with its type.
    pub(super) fn names(self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let mut owner = "";
        self.names.split_whitespace().map(move |word| {
            let name;
            (owner, name) = word.split_once("::").unwrap_or((owner, word));
            (owner, name)
        })
    }

    const fn except(self, way: Way, reason: &'static str) -> Self {
        Self {
            except: Some((way, reason)),
            ..self
        }
    }
}

const fn copied(names: &'static str, probe: Probe, pointers: &'static str) -> Kind {
    Kind {
        names,
        fate: Fate::Copied(probe, pointers),
        except: None,
    }
}

const fn exempt(names: &'static str, reason: &'static str) -> Kind {
    Kind {
        names,
        fate: Fate::Exempt(reason),
        except: None,
    }
}

#[rustfmt::skip]
pub(super) const KINDS: &[Kind] = &[
    // The cluster.
    copied("Image::topics table::topic topic_name", Get("/admin/topics"), "/topics/*/name"),
    copied("Image::grants",
        Get("/admin/grants?verifiers=true"), "/shop /shop/scram_users/0/verifier"),
    copied("Image::tenants", Get("/admin/tenants/billing"), "/prefix /members /quotas"),
    exempt("Image::cluster_id at hash feature_level voters brokers balancing last_backup_ms
            table::accepted event",
        "The target is another cluster, with its own brokers and history"),
    exempt("Image::identity",
        "Whoever installs the target decides whether it requires authentication"),
    exempt("Image::account_keys",
        "The target's operator supplies those of its own Kubernetes cluster"),
    exempt("Image::tombstones deletions table::dropped", "The target never had the deleted topics"),
    exempt("Image::last_loss PartitionEntry::losses Key::Losses",
        "A copy has the logs and offsets as they are after a loss"),
    exempt("PartitionEntry::replicas adding removing isr leader leader_epoch part_epoch
            former_min_isr placement table::epoch",
        "The target places the partitions on its own brokers"),

    // Topics.
    copied("TopicEntry::name partitions grown", Topic("configured"), "/partitions /grown"),
    copied("TopicEntry::config", Get("/admin/topics/table"), "/config"),
    copied("StoredConfig::retention_ms retention_bytes retention_groups keep_finished
            follow_source_retention max_record_bytes compression partitioner dedup_window_ms kafka_settings index_keys value_format
            key_format validation schema",
        Topic("configured"), "/config/{}"),
    copied("StoredConfig::compact", Topic("table"), "/config/{}"),
    copied("StoredConfig::sqs", Topic("sqs"), "/config/{}"),
    copied("StoredConfig::replication_factor", Topic("single"), "/config/{}")
        .except(Way::Promotion, "A standby may have fewer brokers, so `--rf` decides"),
    copied("StoredConfig::min_isr", Topic("configured"), "/config/{}")
        .except(Way::Promotion, "It follows the standby's own replication factor"),
    copied("StoredConfig::unclean_election", Topic("single"), "/config/{}")
        .except(Way::Promotion, "A mirror refuses such a topic, and its status says so"),
    copied("TopicEntry::tombstones_expired_ms", Topic("table"), "/{}")
        .except(Way::Restore, "It judges event ids and read times, which a restore ends"),
    exempt("StoredConfig::owner",
        "It names a resource in the source. The target's operator claims the topic"),
    exempt("TopicEntry::mirroring",
        "It is the topic's role in one cluster. A finished copy is writable"),
    exempt("TopicEntry::created",
        "It only chooses among the topics of a selector that exceeds its limits"),

    // Records.
    copied("table::batch head_0 head_1", Get("/topics/events/records?last=99"), "/records"),
    copied("table::batch", Get("/topics/configured/records?last=99"), "/records"),
    copied("table::part", Get("/admin/topics/events?ends=true"),
        "/partitions/0/log_start /partitions/0/high_watermark"),
    copied("table::transaction_batch", Get("/topics/ledger/records?partition=0&from=0"),
        "/records /high_watermark"),
    copied("table::receipt TopicEntry::key_space", Publish("/topics/once/publish", "now"), ""),
    copied("table::receipt", Publish("/topics/once/publish?delay_ms=86400000", "later"), ""),
    exempt("table::producer producer_batch Key::Transaction Ended",
        "Producers restart with the target's address, and get new ids there"),
    exempt("Key::Pending",
        "An open transaction has committed nothing, and its producer repeats it"),
    exempt("table::volume records_file last_write key segment segment_seal extent",
        "Each broker lays out and encrypts its own files"),
    exempt("table::compaction identity log entry",
        "Brokers compact and index the copied records again"),
    exempt("table::v_partitions v_keys chunk", "They exist only while `pubsub inspect` runs"),

    // Delayed records.
    copied("Entry::Wait Done Wait::to delay_ms since_ms id",
        Get("/topics/later/delayed"), "/records"),
    copied("Entry::Done", Get("/topics/later/records?last=99"), "/records"),
    copied("Wait::keyed_among", Export("/export/delayed"), "/*/{}"),
    exempt("Entry::Intent Wait::intent",
        "A record that is being delivered is in its topic, or still pending"),
    exempt("Entry::Other Wait::known_at instead_of origin generation",
        "They refer to the source's own log and metadata, not to the records"),

    // Offsets.
    copied("Key::Position Finished::offset", Get("/groups/readers"), "/partitions/0/committed"),
    copied("Key::Position", Get("/poll?topic=events&consumer_id=alone&timeout_ms=0"), "/committed"),
    copied("Key::Position", Get("/poll?topic=events&timeout_ms=0"), "/committed"),
    copied("Finished::annotation Annotation::metadata",
        KafkaOffset("books", "events"), "/offset /metadata"),
    exempt("Annotation::leader_epoch",
        "The target counts its own epochs, and Kafka clients need none"),
    exempt("Annotation::negative_offset", "To a Kafka consumer, it means the same as no offset"),
    exempt("Finished::begun_ms",
        "It only times a warning, which counts from the first commit in the target"),
    exempt("Key::Group Rebalance Member ShareGroup ShareMember Epochs Finished::member_epoch by",
        "Members join the target again, and continue at the committed offsets"),
    exempt("Key::IdleTime", "An unused group only expires later"),
    exempt("Key::Barrier Whole Changes::whole relative",
        "They structure a coordinator's log, and hold no state"),

    // The settings of queues and selectors.
    copied("Settings::max_attempts ack_wait_ms dead_letter_topic dead_letter_principal dead_letters
            ordered fair max_in_flight max_in_flight_per_key filter paused",
        Get("/groups/tuned"), "/work/0/{}"),
    copied("Settings::backoff jitter_percent", Get("/groups/tuned"),
        "/work/0/backoff_initial_ms /work/0/backoff_multiplier /work/0/backoff_max_ms \
         /work/0/backoff_jitter_percent"),
    copied("Settings::rate", Get("/groups/tuned"), "/work/0/rate_limit /work/0/rate_period_ms"),
    copied("Key::Settings Settings::topic_name from_end",
        Get("/groups/tuned"), "/work/0/from /partitions/0/lag"),
    copied("SettingsChange::max_attempts ack_wait_ms dead_letter_topic dead_letter_principal
            dead_letters ordered fair max_in_flight max_in_flight_per_key filter paused rate_limit
            rate_period_ms backoff_initial_ms backoff_multiplier backoff_max_ms
            backoff_jitter_percent",
        Get("/groups/patterns"), "/selectors/1/defaults/{}"),
    copied("Key::Selector Stored::defaults number", Get("/groups/patterns"), "/selectors"),
    copied("Key::Selector SettingsChange::begin", Get("/groups/sharing"), "/selectors"),
    copied("Key::Selector", Export("/export/progress"), "/*/selectors"),
    exempt("Stored::first",
        "A topic without an offset is then read from its start, so nothing is skipped"),
    exempt("Stored::principal", "It only counts a selector against a reader's limit"),

    // Jobs.
    copied("Key::Queue Changes::done out cancelled", Unfinished("workers", "jobs", 0, 10), ""),
    copied("Changes::never_replayed replays", Export("/export/progress"), "/*/cancelled /*/replays"),
    copied("Changes::waiting errors",
        Waiting("workers", "jobs"), "/*/offset /*/attempts /*/minutes /*/last_error"),
    exempt("Key::Deliveries Changes::deliveries first_delivery lost_deliveries granted chosen",
        "Receipts and timeouts end with the source's workers. Their jobs are delivered again"),
    exempt("Changes::received repeatable followers",
        "They describe receives from the source. A copy delivers a key's jobs in order again"),
    exempt("Changes::dying",
        "A job whose dead letter is not written yet stays unfinished, and runs again"),
    exempt("Changes::skipped", "They are counters for monitoring"),
    exempt("Changes::history passed_over",
        "Dead letters that workers took from their topic stay acknowledged there, but count as \
         pending for a redrive, which can at worst repeat a job"),

    // Dead letters. The purge comes last, because it deletes them if it is not refused.
    copied("Key::Redrive Ledger::marks discarded",
        Get("/groups/menders/dead-letters?topic=failing&include_redriven=true"),
        "/dead_letters /dead_letters/*/redriven /dead_letters/*/discarded"),
    copied("Ledger::recent", Export("/export/progress"), "/*/redriven/failures"),
    exempt("Ledger::intent", "It is a redrive that has not taken effect, and can be repeated"),
    copied("Changes::letters reopened", Unfinished("menders", "failing", 1_000_000, 5), ""),
    copied("Changes::letters", Waiting("menders", "failing"), ""),
    copied("TopicEntry::has_redrives", RefusedPurge("failing.dead"), "/detail"),
];
