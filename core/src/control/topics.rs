//! Creating, altering and deleting topics, and checking their ownership.
//!
//! A topic may have an owner, which is opaque JSON from the program that manages the topic. Owners
//! are compared by their `uid` field. Ownership is checked on the same image to which the change is
//! applied, so no other change can come in between.

use super::change::{Change, conflict, invalid, not_internal, ours, size};
use super::event::changed_settings;
use super::image::{Image, Op, StoredConfig, TopicEntry};
use super::placement::Load;
use super::tenants::{bounded_replication_factor, check_partition_quota, check_replication_factor};
use super::{Extras, Refusal, moves};
use crate::control::settings::requested;
use crate::feature::Feature;
use crate::ids::{BrokerId, LeaderEpoch, TopicId, TopicName};
use crate::limits::{
    LARGE_RECORD_BYTES_MAX, METADATA_BYTES_MAX, OWNER_BYTES_MAX, OWNER_DEPTH_MAX, PARTITIONS_MAX,
    RECORD_BYTES_MAX, REPLICATION_FACTOR_MAX, RETENTION_GROUPS_MAX, SCHEMA_BYTES_MAX,
    SCHEMA_DEPTH_MAX,
};
use crate::pool;
use crate::wire::admin::TopicPatch;
use crate::wire::formats::{Schema, ValueFormat};
use serde_json::Value;
use std::sync::Arc;

/// The replication factor of a topic that does not specify one.
const REPLICATION_FACTOR_DEFAULT: u32 = 3;

/// A request to create a topic.
pub(super) struct NewTopic<'a> {
    pub(super) name: &'a TopicName,
    pub(super) id: TopicId,
    pub(super) settings: &'a TopicPatch,
    pub(super) extras: &'a Extras,
    pub(super) leader: Option<BrokerId>,
}

/// Returns the operations that create a topic. If the topic already exists with the same partition
/// count and settings, it is left unchanged. Only its owner is replaced, if `take_ownership` is
/// set.
pub(super) fn create(
    image: &Image,
    new: NewTopic<'_>,
    take_ownership: bool,
    load: &mut Option<Load>,
) -> Result<Change, Refusal> {
    let NewTopic {
        name,
        id,
        settings,
        extras,
        leader,
    } = new;
    not_internal(name)?;
    check_name_level(image, name)?;

    if let Some((topic, entry)) = image.topic_by_name(name) {
        // If the topic has the requested id, this is a retry of the request that created it. The
        // retry succeeds even if the topic has changed since.
        if topic == id {
            return Ok(Change { topic, ops: vec![] });
        }
        return create_existing(image, topic, entry, settings, extras, take_ownership);
    }

    // Compute the default replication factor only if the request specifies none. Computing it fails
    // in a new cluster until all initial voters have registered.
    let default_factor = match settings.replication_factor {
        None => {
            let factor = checked_default_replication_factor(image)?;
            bounded_replication_factor(image, name.as_str(), factor)
        }
        Some(_) => 0,
    };
    let config = requested(image, settings, None, default_factor);
    let config = &extras.apply(image, settings, config)?;
    let count = settings.partitions.unwrap_or(1);

    check_config(image, config)?;
    check_partitions(count)?;
    check_sqs(image, name, config, count)?;
    check_partition_quota(image, name.as_str(), count)?;
    check_replication_factor(image, name.as_str(), config.replication_factor)?;
    if image.topics.contains_key(&id) || image.tombstones.contains_key(&id) {
        return Err(invalid(format!("topic id {id} was used before")));
    }

    let load = load.get_or_insert_with(|| Load::of(image));
    if extras.replicas.is_empty() {
        load.enough_for_new(config).map_err(|shortage| {
            // The caller did not ask for this many replicas, so the error must name their cause.
            let is_temporary = matches!(shortage, Refusal::NotYet { .. });
            if is_temporary || default_factor <= default_replication_factor(image) {
                return shortage;
            }
            let detail = format!(
                "topic {name} needs {default_factor} replicas because of its tenant's quota \
                 `replication_factor_min`: {shortage}; add brokers, or ask an administrator to \
                 lower the quota"
            );
            Refusal::QuotaExceeded { detail }
        })?;
    }
    if let Some(leader) = leader {
        check_leader(image, leader)?;
    }

    let mut partitions = if extras.replicas.is_empty() {
        // The requested leader applies only to partition 0.
        (0..count)
            .map(|index| load.place(index, config, leader.filter(|_| index == 0)))
            .collect()
    } else {
        load.assign(image, config, count, &extras.replicas)?
    };
    image.deletions.continue_epochs(name, &mut partitions);

    let entry = Arc::new(TopicEntry {
        name: name.clone(),
        config: config.clone(),
        partitions,
        grown: false,
        mirroring: Default::default(),
        created: image.has(Feature::TopicAges).then_some(image.at.version),
        tombstones_expired_ms: None,
        key_space: None,
        has_redrives: false,
    });
    check_metadata_size(image, name, 0, entry.bytes())?;

    Ok(Change {
        topic: id,
        ops: vec![Op::AddTopic { id, entry }],
    })
}

fn check_name_level(image: &Image, name: &TopicName) -> Result<(), Refusal> {
    let missing = Feature::of_topic_name(name.as_str()).filter(|feature| !image.has(*feature));
    let Some(feature) = missing else {
        return Ok(());
    };

    let detail = format!(
        "a topic name cannot start with __ until the cluster reaches feature level {}, about ten \
         minutes after all brokers are upgraded",
        feature.level()
    );
    Err(Refusal::NotYet { detail })
}

fn check_leader(image: &Image, broker: BrokerId) -> Result<(), Refusal> {
    if !image.brokers.contains_key(&broker) {
        return Err(Refusal::BrokerNotFound { broker });
    }
    if !image.is_active(broker) {
        return Err(conflict(format!(
            "broker {broker} is not alive and can't lead; choose another one"
        )));
    }
    Ok(())
}

/// Returns the default replication factor. The default depends on the number of brokers, so this
/// fails until all initial voters of a new cluster have registered.
fn checked_default_replication_factor(image: &Image) -> Result<u32, Refusal> {
    let mut founders = image.voters.keys();
    if let Some(founder) = founders.find(|id| !image.brokers.contains_key(id)) {
        let detail = format!(
            "broker {founder} has not joined this new cluster yet; retry in a second, or specify the replication factor"
        );
        return Err(Refusal::NotYet { detail });
    }
    Ok(default_replication_factor(image))
}

/// Returns a new topic's default number of replicas: three, or one per broker if there are fewer.
/// Brokers that are down are counted, but brokers that are being drained are not.
pub fn default_replication_factor(image: &Image) -> u32 {
    let staying = image
        .brokers
        .values()
        .filter(|entry| !entry.draining)
        .count();
    u32::try_from(staying)
        .unwrap_or(u32::MAX)
        .clamp(1, REPLICATION_FACTOR_DEFAULT)
}

/// Handles a request to create a topic that already exists. The request succeeds if its partition
/// count and settings match those of the existing topic.
fn create_existing(
    image: &Image,
    topic: TopicId,
    entry: &TopicEntry,
    settings: &TopicPatch,
    extras: &Extras,
    take_ownership: bool,
) -> Result<Change, Refusal> {
    let config = requested(image, settings, Some(&entry.config), 0);
    let mut config = extras.apply(image, settings, config)?;
    // The request that created a topic up to release 0.5.0 must still match it.
    if (entry.config.value_format, config.value_format) == (ValueFormat::Legacy, ValueFormat::Auto)
    {
        config.value_format = ValueFormat::Legacy;
    }
    if settings.owner.is_some() {
        check_claim(entry, config.owner.as_ref(), None, take_ownership)?;
    }

    // Exclude the topic's owner from the comparison of settings, because `check_claim` has already
    // checked the owner.
    let wanted = StoredConfig {
        owner: entry.config.owner.clone(),
        ..config.clone()
    };
    let mut differs = changed_settings(&entry.config, &wanted);
    let has_other_count = settings
        .partitions
        .is_some_and(|count| entry.partitions.len() != size(count));
    if has_other_count {
        differs.insert(0, "partitions".to_owned());
    }
    if !differs.is_empty() {
        return Err(Refusal::TopicExists {
            name: entry.name.clone(),
            differs,
        });
    }
    check_config(image, &config)?;

    let mut ops = Vec::new();
    if take_ownership && settings.owner.is_some() && config.owner != entry.config.owner {
        let config = StoredConfig {
            owner: config.owner,
            ..entry.config.clone()
        };
        ops.push(Op::SetTopicConfig { id: topic, config });
    }
    Ok(Change { topic, ops })
}

/// Returns the operations that change a topic's settings and add partitions. Settings that the
/// request omits are unchanged.
pub(super) fn alter(
    image: &Image,
    name: &TopicName,
    change: &TopicPatch,
    extras: &Extras,
    owner_uid: Option<&str>,
    take_ownership: bool,
) -> Result<Change, Refusal> {
    let (topic, entry) = ours(image, name)?;
    check_uid(entry, owner_uid)?;
    if let Some(claimed) = &change.owner {
        check_claim(entry, claimed.as_ref(), owner_uid, take_ownership)?;
    }

    check_queue(image, extras)?;

    let wanted = requested(image, change, Some(&entry.config), 0);
    let wanted = extras.apply(image, change, wanted)?;
    let present = u32::try_from(entry.partitions.len()).expect("partitions are bounded");
    check_sqs(image, name, &wanted, change.partitions.unwrap_or(present))?;
    if let Some(fault) = crate::sqs::change_fault(name, &entry.config, &wanted) {
        return Err(invalid(fault));
    }

    let mut ops = Vec::new();
    if wanted != entry.config {
        check_config(image, &wanted)?;
        // A topic that is older than its tenant's bounds keeps its replication factor.
        if wanted.replication_factor != entry.config.replication_factor {
            check_replication_factor(image, name.as_str(), wanted.replication_factor)?;
        }

        let changes_replication = wanted.replication_factor != entry.config.replication_factor
            || wanted.min_isr != entry.config.min_isr;
        if changes_replication {
            ops.extend(moves::resize(image, topic, entry, &wanted)?);
        }
        ops.push(Op::SetTopicConfig {
            id: topic,
            config: wanted.clone(),
        });
    }

    if let Some(count) = change.partitions {
        check_partitions(count)?;
        if count < present {
            return Err(invalid(format!(
                "{name} has {present} partitions and cannot be reduced to {count}"
            )));
        }
        if count > present {
            check_partition_quota(image, name.as_str(), count - present)?;
            let mut load = Load::of(image);
            let mut partitions = if extras.replicas.is_empty() {
                load.enough_for_new(&wanted)?;
                (present..count)
                    .map(|index| load.place(index, &wanted, None))
                    .collect()
            } else {
                load.assign(image, &wanted, count - present, &extras.replicas)?
            };
            image.deletions.continue_epochs(name, &mut partitions);
            ops.push(Op::AddPartitions {
                id: topic,
                partitions,
            });
        }
    }

    let own_space = entry.key_space.unwrap_or(topic);
    if let Some(space) = change.key_space.filter(|space| *space != own_space) {
        ops.push(Op::SetKeySpace { id: topic, space });
    }
    if change.grown && !entry.grown {
        ops.push(Op::AddPartitions {
            id: topic,
            partitions: Vec::new(),
        });
    }

    if !ops.is_empty() {
        // Estimate the size of the topic's metadata after the change. Assume that the new
        // partitions' entries are as large as the existing ones.
        let count = change.partitions.map_or(entry.partitions.len(), size);
        let partitions = entry
            .partitions
            .iter()
            .cycle()
            .take(count)
            .cloned()
            .collect();
        let after = TopicEntry {
            name: name.clone(),
            config: wanted,
            partitions,
            mirroring: entry.mirroring.clone(),
            ..**entry
        };
        check_metadata_size(image, name, entry.bytes(), after.bytes())?;
    }
    Ok(Change { topic, ops })
}

/// Rejects a change that would make the metadata too large. The size is limited because all brokers
/// exchange and write the metadata with each change.
fn check_metadata_size(
    image: &Image,
    name: &TopicName,
    before: usize,
    after: usize,
) -> Result<(), Refusal> {
    if after <= before {
        return Ok(());
    }
    let added = after - before;
    let total = image.bytes() + added;
    let advice = "delete unused topics, use fewer partitions, or shorten schemas and owner fields";
    if total > METADATA_BYTES_MAX {
        return Err(conflict(format!(
            "the metadata of all topics would take {total} bytes; the limit is {METADATA_BYTES_MAX}: {advice}"
        )));
    }

    let owner = image.tenant_of(name.as_str());
    let limited = owner.filter(|(_, tenant)| tenant.quotas.pool_percent.is_some());
    let Some((tenant_name, tenant)) = limited else {
        return Ok(());
    };
    let own = || {
        let sizes = image.tenant_topics(tenant).map(|(_, topic)| topic.bytes());
        sizes.sum::<usize>() + added
    };
    if pool::admits(METADATA_BYTES_MAX, total, tenant.quotas.pool_percent, own) {
        return Ok(());
    }
    Err(conflict(format!(
        "tenant {tenant_name} would exceed its quota pool_percent of the {METADATA_BYTES_MAX} bytes \
         for the metadata of all topics: {advice}"
    )))
}

/// Refuses a change of an SQS queue that is no longer as its author has seen it.
pub(super) fn check_queue(image: &Image, extras: &Extras) -> Result<(), Refusal> {
    let Some((id, queue)) = &extras.only_queue else {
        return Ok(());
    };
    match image.topics.get(id).and_then(|it| it.config.sqs.as_ref()) == Some(queue) {
        true => Ok(()),
        false => Err(conflict("the queue was changed meanwhile".to_owned())),
    }
}

/// Returns the operation that deletes a topic.
///
/// `empty` is set if the deletion requires the topic to have no records. For each partition, it has
/// the leader that reported the partition as empty, and that leader's epoch. The deletion is
/// rejected if any leader or epoch has changed since.
pub(super) fn delete(
    image: &Image,
    name: &TopicName,
    owner_uid: Option<&str>,
    empty: Option<&[(BrokerId, LeaderEpoch)]>,
) -> Result<Change, Refusal> {
    let (topic, entry) = ours(image, name)?;
    check_uid(entry, owner_uid)?;

    if let Some(reports) = empty {
        let current = entry
            .partitions
            .iter()
            .map(|partition| (partition.leader, partition.leader_epoch));
        let reported = reports
            .iter()
            .map(|(leader, epoch)| (Some(*leader), *epoch));
        if !current.eq(reported) {
            return Err(Refusal::LeadersMoved { name: name.clone() });
        }
    }

    Ok(Change {
        topic,
        ops: vec![Op::DeleteTopic { id: topic }],
    })
}

/// Returns the `uid` that identifies a topic's owner. Ownership checks treat an owner without a
/// `uid` as no owner.
fn uid(owner: Option<&Value>) -> Option<&str> {
    owner?.get("uid")?.as_str()
}

fn owned_by_other(entry: &TopicEntry) -> Refusal {
    let owner = entry.config.owner.clone().unwrap_or_default();
    Refusal::TopicOwned {
        name: entry.name.clone(),
        owner,
    }
}

/// Rejects a request if the topic's owner (the program that manages it) has a `uid` other than
/// `expected`. Accepts the request if the topic has no owner or does not exist.
pub fn check_owner(image: &Image, name: &TopicName, expected: &str) -> Result<(), Refusal> {
    match image.topic_by_name(name) {
        Some((_, entry)) => check_uid(entry, Some(expected)),
        None => Ok(()),
    }
}

/// Rejects a request if the topic's owner has a `uid` other than `expected`. Accepts the request if
/// the topic has no owner, or if `expected` is `None`.
fn check_uid(entry: &TopicEntry, expected: Option<&str>) -> Result<(), Refusal> {
    match (uid(entry.config.owner.as_ref()), expected) {
        (Some(stored), Some(expected)) if stored != expected => Err(owned_by_other(entry)),
        _ => Ok(()),
    }
}

/// Rejects a request that replaces or removes a topic's owner. `claimed` is the owner that the
/// request sets. The request is allowed if `take_ownership` is set, or if the current owner
/// (identified by `owner_uid`) removes itself.
fn check_claim(
    entry: &TopicEntry,
    claimed: Option<&Value>,
    owner_uid: Option<&str>,
    take_ownership: bool,
) -> Result<(), Refusal> {
    let Some(stored) = uid(entry.config.owner.as_ref()) else {
        return Ok(());
    };

    let is_given_up = claimed.is_none() && owner_uid == Some(stored);
    let keeps_owner = uid(claimed) == Some(stored);
    if take_ownership || is_given_up || keeps_owner {
        Ok(())
    } else {
        Err(owned_by_other(entry))
    }
}

pub(super) fn check_config(image: &Image, config: &StoredConfig) -> Result<(), Refusal> {
    if config.compression.is_some() && !image.has(Feature::TopicCompression) {
        let detail = "topic compression is not available until about ten minutes after all brokers are \
            upgraded; until then omit compression, or compress in the producer";
        return Err(Refusal::NotYet {
            detail: detail.to_owned(),
        });
    }

    let factor = config.replication_factor;
    let min_isr = config.min_isr;
    if !(1..=REPLICATION_FACTOR_MAX).contains(&factor) {
        return Err(invalid(format!(
            "replication_factor is {factor}, use 1 to {REPLICATION_FACTOR_MAX}"
        )));
    }
    if !(1..=factor).contains(&min_isr) {
        return Err(invalid(format!(
            "min_isr is {min_isr}, but must be between 1 and the replication factor, {factor}"
        )));
    }

    let limit = u64::try_from(LARGE_RECORD_BYTES_MAX).expect("a size fits 64 bits");
    if config
        .max_record_bytes
        .is_some_and(|bytes| !(1..=limit).contains(&bytes))
    {
        return Err(invalid(format!(
            "max_record_bytes must be at least 1 and at most {limit}, the limit for all topics"
        )));
    }
    if config.allows_large_records() && !image.has(Feature::LargeRecords) {
        let detail = format!(
            "max_record_bytes cannot exceed {RECORD_BYTES_MAX} until the cluster enables newer features (feature \
             level {}), about ten minutes after all brokers are upgraded",
            Feature::LargeRecords.level()
        );
        return Err(Refusal::NotYet { detail });
    }

    let retentions = [
        ("retention_ms", config.retention_ms),
        ("retention_bytes", config.retention_bytes),
    ];
    for (name, retention) in retentions {
        if retention == Some(0) {
            return Err(invalid(format!(
                "{name} is 0, which would keep nothing: use 1 or more, or null for no limit"
            )));
        }
    }
    check_retention_groups(image, config)?;
    if config.keep_finished {
        check_level(image, Feature::Release0_6, "keep_finished")?;
    }
    if config.follow_source_retention {
        check_level(image, Feature::Release0_6, "follow_source_retention")?;
    }
    check_key_index(image, config)?;
    check_values(image, config)?;

    config.owner.as_ref().map_or(Ok(()), check_owner_size)
}

/// Rejects an `owner` that is too large to be stored with its topic.
pub fn check_owner_size(owner: &serde_json::Value) -> Result<(), Refusal> {
    if owner.to_string().len() > OWNER_BYTES_MAX || depth(owner) > OWNER_DEPTH_MAX {
        return Err(invalid(format!(
            "owner may have at most {OWNER_BYTES_MAX} bytes of JSON, nested at most {OWNER_DEPTH_MAX} deep"
        )));
    }
    Ok(())
}

fn check_retention_groups(image: &Image, config: &StoredConfig) -> Result<(), Refusal> {
    let count = config.retention_groups.len();
    if count == 0 {
        return Ok(());
    }

    if count > RETENTION_GROUPS_MAX {
        return Err(invalid(format!(
            "retention_groups has {count} groups, use at most {RETENTION_GROUPS_MAX}"
        )));
    }
    if config.compact {
        return Err(invalid(format!(
            "a compacted topic cannot have retention_groups ({count} given): compaction deletes \
             unfinished records, and retention would delete the newest record of each key"
        )));
    }
    check_level(image, Feature::GroupRetention, "retention_groups")
}

fn check_key_index(image: &Image, config: &StoredConfig) -> Result<(), Refusal> {
    if !config.index_keys {
        return Ok(());
    }
    if config.compact {
        return Err(invalid(
            "a compacted topic cannot have index_keys: it keeps only the newest record of each key, \
             which can be looked up without that setting".to_owned(),
        ));
    }
    check_level(image, Feature::KeyHistoryIndex, "index_keys")
}

fn check_sqs(
    image: &Image,
    name: &TopicName,
    config: &StoredConfig,
    partitions: u32,
) -> Result<(), Refusal> {
    match crate::sqs::fault(name, config, partitions) {
        Some(fault) => Err(invalid(fault)),
        None if config.sqs.as_ref().is_some_and(|it| it.is_extended()) => {
            check_level(image, Feature::Release0_6, "sqs")
        }
        None if config.sqs.is_some() => check_level(image, Feature::SqsQueues, "sqs"),
        None => Ok(()),
    }
}

fn check_values(image: &Image, config: &StoredConfig) -> Result<(), Refusal> {
    if !config.describes_values() {
        return Ok(());
    }

    let format = config.value_format;
    if let Some(schema) = &config.schema {
        check_schema_size(schema)?;
        if format != ValueFormat::Json {
            return Err(invalid(format!(
                "a schema requires the value_format json, but it is {format}"
            )));
        }
    }
    if !config.validation.is_default() && !matches!(format, ValueFormat::Json | ValueFormat::Text) {
        return Err(invalid(format!(
            "validation requires the value_format json or text: every value is valid as {format}"
        )));
    }
    if format == ValueFormat::Auto {
        check_level(image, Feature::Release0_6, "the value_format auto")?;
    }
    check_level(image, Feature::ValueFormats, "a format or a schema")
}

/// Checks that a schema can be stored in the metadata. Whether it compiles is checked beforehand,
/// because that would delay the controller.
///
/// # Errors
/// Fails if the schema is not an object, or is too large.
pub fn check_schema_size(schema: &Schema) -> Result<(), Refusal> {
    let bytes = schema.as_str().len();
    if bytes > SCHEMA_BYTES_MAX {
        return Err(invalid(format!(
            "the schema has {bytes} bytes without white space; the limit is {SCHEMA_BYTES_MAX}"
        )));
    }

    let document = schema.to_value();
    // A document that is too deep to parse is `null`.
    if document.is_null() || depth(&document) > SCHEMA_DEPTH_MAX {
        return Err(invalid(format!(
            "the schema's objects and arrays are nested more than {SCHEMA_DEPTH_MAX} deep: move \
             parts of it to $defs"
        )));
    }
    if !document.is_object() {
        return Err(invalid(
            "the schema must be a JSON object, not a boolean or a string that holds one".to_owned(),
        ));
    }
    Ok(())
}

fn check_level(image: &Image, feature: Feature, setting: &str) -> Result<(), Refusal> {
    if image.has(feature) {
        return Ok(());
    }
    let detail = format!(
        "{setting} is not available until the cluster reaches feature level {}, about ten minutes \
         after all brokers are upgraded",
        feature.level()
    );
    Err(Refusal::NotYet { detail })
}

/// Returns the nesting depth of a JSON value. The recursion is safe because the JSON parser limits
/// the depth.
fn depth(value: &Value) -> usize {
    let inner = match value {
        Value::Array(values) => values.iter().map(depth).max(),
        Value::Object(fields) => fields.values().map(depth).max(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return 0,
    };
    1 + inner.unwrap_or(0)
}

fn check_partitions(partitions: u32) -> Result<(), Refusal> {
    if (1..=PARTITIONS_MAX).contains(&partitions) {
        return Ok(());
    }
    Err(invalid(format!(
        "partitions is {partitions}, use 1 to {PARTITIONS_MAX}"
    )))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture::done;
    use crate::control::image::BrokerState;
    use crate::control::policy::command;
    use crate::control::{Command, fixture};
    use serde_json::json;
    use std::sync::atomic::{AtomicU64, Ordering};
    use uuid::Uuid;

    fn name() -> TopicName {
        TopicName::try_from("a").unwrap()
    }

    #[test]
    fn a_tenant_leaves_part_of_the_metadata_to_others() {
        let mut image = fixture::image(1);
        for (name, percent) in [("a", Some(80)), ("b", None)] {
            let mut tenant = crate::wire::tenants::Tenant::default();
            tenant.prefix = format!("{name}.");
            tenant.quotas.pool_percent = percent;
            Arc::make_mut(&mut image.tenants).insert(name.to_owned(), tenant);
        }

        let fits = |name: &str, percent: usize| {
            let name = TopicName::try_from(name).unwrap();
            check_metadata_size(&image, &name, 0, METADATA_BYTES_MAX / 100 * percent).is_ok()
        };

        assert!(fits("a.orders", 75) && !fits("a.orders", 85));
        assert!(fits("b.orders", 99) && !fits("b.orders", 101));
        assert!(fits("orders", 99) && !fits("orders", 101));
    }

    fn create(owner: Option<Value>, partitions: u32, take_ownership: bool) -> Command {
        // Each request has its own topic id.
        static WISHES: AtomicU64 = AtomicU64::new(100);
        let settings = TopicPatch::default()
            .with_partitions(Some(partitions))
            .with_replication_factor(Some(1))
            .with_owner(owner.map(Some));
        let id = TopicId(Uuid::from_u128(
            WISHES.fetch_add(1, Ordering::Relaxed).into(),
        ));
        Command::CreateTopic {
            name: name(),
            id,
            settings,
            leader: None,
            take_ownership,
        }
    }

    fn alter(
        owner: Option<Option<Value>>,
        owner_uid: Option<&str>,
        take_ownership: bool,
    ) -> Command {
        let change = TopicPatch::default()
            .with_retention_ms(Some(Some(7)))
            .with_owner(owner);
        let owner_uid = owner_uid.map(str::to_owned);
        Command::AlterTopic {
            name: name(),
            change,
            owner_uid,
            take_ownership,
            now_ms: 0,
        }
    }

    fn delete(owner_uid: Option<&str>, empty: Option<Vec<(BrokerId, LeaderEpoch)>>) -> Command {
        Command::DeleteTopic {
            name: name(),
            owner_uid: owner_uid.map(str::to_owned),
            empty,
        }
    }

    fn of_one() -> Image {
        let image = fixture::image(1);
        let change = command(
            &image,
            &create(Some(json!({"uid": "one", "name": "x"})), 1, false),
        )
        .unwrap();
        done(&image, &change.ops)
    }

    fn refused(image: &Image, asked: &Command) -> bool {
        match command(image, asked) {
            Err(Refusal::TopicOwned { owner, .. }) => {
                assert_eq!(owner["uid"], "one", "the refusal names the owner");
                true
            }
            Err(other) => panic!("{other}"),
            Ok(_) => false,
        }
    }

    fn owner_of(image: &Image) -> Option<Value> {
        image.topics.values().next().unwrap().config.owner.clone()
    }

    #[test]
    fn a_topic_of_one_owner_is_not_created_or_altered_for_another() {
        let image = of_one();
        let one = || Some(json!({"uid": "one"}));
        let two = || Some(json!({"uid": "two"}));
        for (owner, other) in [
            (one(), false),
            (None, false),
            (two(), true),
            (Some(json!({})), true),
        ] {
            assert_eq!(
                refused(&image, &create(owner.clone(), 1, false)),
                other,
                "{owner:?}"
            );
        }
        assert!(
            refused(&image, &create(two(), 5, false)),
            "whose it is comes before its shape"
        );
        for (owner, uid, other) in [
            (None, None, false),
            (None, Some("one"), false),
            (None, Some("two"), true),
            (Some(one()), None, false),
            (Some(one()), Some("two"), true),
            (Some(two()), None, true),
            (Some(two()), Some("one"), true),
            (Some(None), None, true),
            (Some(None), Some("one"), false),
        ] {
            assert_eq!(
                refused(&image, &alter(owner.clone(), uid, false)),
                other,
                "{owner:?} {uid:?}"
            );
        }
        for (uid, other) in [(None, false), (Some("one"), false), (Some("two"), true)] {
            assert_eq!(refused(&image, &delete(uid, None)), other, "{uid:?}");
        }
    }

    #[test]
    fn any_change_may_be_meant_for_one_owner_only() {
        let image = of_one();
        let moves = vec![(0, vec![BrokerId(1)])];
        let elect = Command::Elect {
            name: name(),
            partition: None,
            broker: None,
            unclean: false,
        };
        let changes = [
            create(None, 1, false),
            Command::Reassign {
                name: name(),
                moves,
            },
            Command::CancelMoves { name: name() },
            elect,
        ];
        for wanted in changes {
            for (uid, other) in [("one", false), ("two", true)] {
                let wanted = Box::new(wanted.clone());
                let asked = Command::ForOwner {
                    name: name(),
                    owner_uid: uid.to_owned(),
                    wanted,
                };
                assert_eq!(refused(&image, &asked), other, "{asked:?}");
            }
        }
        let wanted = Box::new(create(None, 1, false));
        let new = Command::ForOwner {
            name: name(),
            owner_uid: "two".to_owned(),
            wanted,
        };
        assert_eq!(
            command(&fixture::image(1), &new).unwrap().ops.len(),
            1,
            "nobody has it yet"
        );
    }

    #[test]
    fn a_topic_is_taken_over_on_request_but_not_against_the_word_who_has_it() {
        let image = of_one();
        let two = || Some(json!({"uid": "two"}));
        let taken = done(
            &image,
            &command(&image, &create(two(), 1, true)).unwrap().ops,
        );
        assert_eq!(owner_of(&taken), two());
        let taken = done(
            &image,
            &command(&image, &alter(Some(two()), Some("one"), true))
                .unwrap()
                .ops,
        );
        assert_eq!(owner_of(&taken), two());
        assert!(refused(&image, &alter(Some(two()), Some("three"), true)));
    }

    #[test]
    fn a_topic_of_nobody_is_claimed_by_altering_it_and_a_creation_leaves_it_alone() {
        let image = fixture::image(1);
        let image = done(
            &image,
            &command(&image, &create(None, 1, false)).unwrap().ops,
        );
        let two = || Some(json!({"uid": "two"}));
        assert_eq!(
            command(&image, &create(two(), 1, false)).unwrap().ops,
            vec![]
        );
        let claimed = done(
            &image,
            &command(&image, &alter(Some(two()), Some("two"), false))
                .unwrap()
                .ops,
        );
        assert_eq!(owner_of(&claimed), two());
        let drifted = done(
            &claimed,
            &command(&claimed, &alter(None, None, false)).unwrap().ops,
        );
        assert_eq!(owner_of(&drifted), two(), "who names no owner leaves it");
    }

    #[test]
    fn a_topic_that_is_made_while_a_broker_is_down_has_all_its_copies_and_takes_records() {
        let without = |gone: &[u32], draining: bool| {
            let mut image = fixture::image(3);
            for id in gone {
                let entry = image.brokers.get_mut(&BrokerId(*id)).unwrap();
                entry.state = BrokerState::Fenced;
                entry.draining = draining;
            }
            image
        };
        let wish = |factor, fewest| {
            let id = TopicId(Uuid::from_u128(1));
            let name = name();
            let config = fixture::config(factor, fewest);
            Command::CreateTopic {
                name,
                id,
                settings: fixture::settings(4, &config),
                leader: None,
                take_ownership: false,
            }
        };
        let image = without(&[2], false);
        let made = done(&image, &command(&image, &wish(3, 2)).unwrap().ops);
        for (_, _, entry) in made.partitions() {
            assert_eq!(
                (entry.replicas.len(), entry.replicas[2]),
                (3, BrokerId(2)),
                "{entry:?}"
            );
            assert_eq!(entry.isr, entry.replicas[..2]);
            assert_eq!(entry.leader, Some(entry.isr[0]));
        }
        let made = done(&image, &command(&image, &wish(2, 1)).unwrap().ops);
        assert!(
            made.partitions()
                .all(|(_, _, entry)| !entry.replicas.contains(&BrokerId(2)))
        );
        for (image, min_isr, needed) in [
            (without(&[2], false), 3, 3),
            (without(&[2], true), 2, 3),
            (without(&[1, 2], true), 2, 2),
        ] {
            let refusal = command(&image, &wish(3, min_isr));
            assert!(
                matches!(refusal, Err(Refusal::TooFewBrokers { wanted, .. }) if wanted == needed)
            );
        }
        let refusal = command(&without(&[1, 2], false), &wish(3, 2));
        assert!(matches!(refusal, Err(Refusal::NotYet { .. })));
    }

    #[test]
    fn a_topic_that_is_there_is_not_created_with_other_settings() {
        let image = fixture::image(3);
        let id = TopicId(Uuid::from_u128(1));
        let wish = |id, partitions, config| Command::CreateTopic {
            name: name(),
            id,
            settings: fixture::settings(partitions, &config),
            leader: None,
            take_ownership: false,
        };
        let image = done(
            &image,
            &command(&image, &wish(id, 2, fixture::config(3, 2)))
                .unwrap()
                .ops,
        );
        let old = || StoredConfig {
            retention_ms: Some(60_000),
            ..fixture::config(3, 2)
        };
        for (partitions, config, expected) in [
            (2, fixture::config(3, 2), &[][..]),
            (3, fixture::config(3, 2), &["partitions"]),
            (2, old(), &["retention_ms"]),
            // Together with the existing topic's `min_isr` of 2, a replication factor of 1 is
            // invalid. But the error must report only that the replication factor differs.
            (2, fixture::config(1, 2), &["replication_factor"]),
            (
                1,
                StoredConfig {
                    unclean_election: true,
                    ..old()
                },
                &["partitions", "retention_ms", "unclean_election"],
            ),
        ] {
            match command(
                &image,
                &wish(TopicId(Uuid::from_u128(2)), partitions, config),
            ) {
                Err(Refusal::TopicExists { differs, .. }) => assert_eq!(differs, expected),
                other => assert!(
                    expected.is_empty() && other.unwrap().ops.is_empty(),
                    "{expected:?}"
                ),
            }
        }
        let again = command(&image, &wish(id, 2, old())).unwrap();
        assert_eq!(
            (again.topic, again.ops),
            (id, vec![]),
            "a proposal that is made again is no other wish"
        );
    }

    #[test]
    fn a_topic_records_that_it_has_grown_only_once_every_broker_can_store_that() {
        for (feature_level, grown) in [
            (Feature::GrownTopics.level() - 1, false),
            (Feature::GrownTopics.level(), true),
        ] {
            let image = Image {
                feature_level,
                ..of_one()
            };
            let change = TopicPatch::default().with_partitions(Some(2));
            let grow = Command::AlterTopic {
                name: name(),
                change,
                owner_uid: None,
                take_ownership: false,
                now_ms: 0,
            };
            let image = done(&image, &command(&image, &grow).unwrap().ops);
            assert_eq!(
                serde_json::to_string(&image).unwrap().contains("grown"),
                grown
            );
        }
    }

    #[test]
    fn a_recreated_topic_starts_at_the_highest_leader_epoch_of_the_deleted_one() {
        let apply = |image: &Image, asked| done(image, &command(image, &asked).unwrap().ops);
        let epochs = |image: &Image| -> Vec<u32> {
            let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
            partitions.map(|it| it.leader_epoch.0).collect()
        };

        for highest in [1, 7] {
            let image = Image {
                feature_level: Feature::DeletedNames.level(),
                ..fixture::image(1)
            };
            let mut ops = command(&image, &create(None, 2, false)).unwrap().ops;
            for op in &mut ops {
                if let Op::AddTopic { entry, .. } = op {
                    Arc::make_mut(entry).partitions[1].leader_epoch = LeaderEpoch(highest);
                }
            }
            let old = done(&image, &ops);
            assert_eq!(epochs(&old), [1, highest]);

            let new = apply(&apply(&old, delete(None, None)), create(None, 3, false));
            assert_eq!(epochs(&new), [highest; 3]);
        }
    }

    #[test]
    fn an_owner_is_bounded_so_that_every_reader_of_the_image_can_take_it() {
        let image = fixture::image(1);
        let deep = (0..OWNER_DEPTH_MAX).fold(json!({}), |inner, _| json!([inner]));
        let long = json!("x".repeat(OWNER_BYTES_MAX));
        for owner in [deep, long] {
            let refusal = command(&image, &create(Some(owner), 1, false));
            assert!(
                matches!(refusal, Err(Refusal::Invalid { .. })),
                "{refusal:?}"
            );
        }
    }

    #[test]
    fn a_topic_is_deleted_as_empty_only_while_the_leaders_that_said_so_lead_on() {
        let image = of_one();
        let said = |leader, epoch| Some(vec![(BrokerId(leader), LeaderEpoch(epoch))]);
        assert!(command(&image, &delete(None, said(1, 1))).is_ok());
        for other in [said(2, 1), said(1, 2), Some(vec![])] {
            let refusal = command(&image, &delete(None, other));
            assert!(
                matches!(refusal, Err(Refusal::LeadersMoved { .. })),
                "{refusal:?}"
            );
        }
    }
}
