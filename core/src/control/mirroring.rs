//! Changes the mode of a topic, and copies the settings of a mirror's source.

use super::change::{Change, changed, conflict, invalid, lead, not_internal, ours, size};
use super::image::{Image, Op, StoredConfig, TopicEntry};
use super::kafka_settings::compaction_timing;
use super::{Extras, Refusal, topics};
use crate::feature::Feature;
use crate::ids::{Offset, TopicId, TopicName, TopicPartition};
use crate::mirror::wire::{Action, Follow, ModeChange, Report, TopicSettings};
use crate::mirror::{
    BEHIND_MS_MIN, Following, Inherited, Mirroring, Mode, Origin, PROBLEM_BYTES_MAX, Predecessor,
    RESERVED_GENERATION, promotion_stamp,
};
use crate::wire::admin::TopicPatch;
use std::sync::Arc;

/// The maximum length of the id of a source's cluster or topic, in bytes.
const ID_BYTES_MAX: usize = 64;

/// Returns the settings of a mirror: those of its source, except for how it is replicated and who
/// owns it.
pub fn mirrored_config(source: &StoredConfig, own: &StoredConfig) -> StoredConfig {
    let mut config = StoredConfig {
        replication_factor: own.replication_factor,
        min_isr: own.min_isr,
        unclean_election: own.unclean_election,
        owner: own.owner.clone(),
        ..source.clone()
    };
    super::kafka_settings::drop_outdated(&mut config);
    config
}

/// Returns the operations for a change. A topic that is created gets the id `new_id`.
pub(super) fn change(
    image: &Image,
    change: &ModeChange,
    new_id: TopicId,
    now_ms: i64,
    inherited: Option<&Inherited>,
) -> Result<Change, Refusal> {
    if !image.has(Feature::Snapshots) {
        let detail =
            "mirroring is not available until about ten minutes after all brokers are upgraded";
        return Err(Refusal::NotYet {
            detail: detail.to_owned(),
        });
    }

    let name = &change.topic;
    not_internal(name)?;
    if let Action::Follow(follow) = &change.action {
        check_follow(follow)?;
        if follow.previous.is_none() {
            return create(image, name, new_id, follow, now_ms);
        }
    }

    let (topic, entry) = ours(image, name)?;
    let mut ops = Vec::new();
    let mirroring = match &change.action {
        Action::Follow(follow) if follow.previous == Some(0) => {
            reserve(image, topic, entry, follow, now_ms)?
        }
        Action::Follow(follow) => {
            let claimed = claim(image, topic, entry, follow, now_ms)?;
            ops = update(image, topic, entry, &follow.settings)?;
            before_update(claimed, entry, &follow.settings, now_ms)
        }
        Action::Update {
            generation,
            settings,
        } => {
            check_worker(entry, *generation)?;
            ops = update(image, topic, entry, settings)?;
            before_update(entry.mirroring.clone(), entry, settings, now_ms)
        }
        Action::Report { generation, report } => {
            check_worker(entry, *generation)?;
            reported(&entry.mirroring, &entry.config, report, now_ms)
        }
        Action::StopConsumers => enter(entry, Mode::Freezing, Mode::Writable, Some(Mode::Frozen))?,
        Action::Freeze => {
            let mut frozen = enter(entry, Mode::Frozen, Mode::Freezing, None)?;
            frozen.frozen_ms = frozen.frozen_ms.or(Some(now_ms));
            frozen
        }
        Action::Unfreeze if entry.mirroring.mode == Mode::Freezing => {
            enter(entry, Mode::Writable, Mode::Freezing, None)?
        }
        Action::Unfreeze => enter(entry, Mode::Writable, Mode::Frozen, None)?,
        Action::Release if entry.mirroring.is_reserved() => {
            enter(entry, Mode::Writable, Mode::Frozen, None)?
        }
        Action::Release => entry.mirroring.clone(),
        Action::Promote {
            generation,
            source_generation,
            copied_ends,
        } => {
            let mut promoted = promote(entry, *generation, *source_generation, copied_ends)?;
            // The ends of a repeated promotion may include records that the source never had.
            if entry.mirroring.mode == Mode::Mirror {
                promoted.inherited = inherited.cloned().map(Box::new);
            }
            promoted
        }
    };

    ops.extend(store(topic, entry, mirroring));
    Ok(Change { topic, ops })
}

/// Refuses to add partitions to a read-only topic, because they would have no counterpart in the
/// other cluster.
pub(super) fn check_growth(
    image: &Image,
    name: &TopicName,
    change: &TopicPatch,
) -> Result<(), Refusal> {
    let Some((_, entry)) = image.topic_by_name(name) else {
        return Ok(());
    };

    let grows = change
        .partitions
        .is_some_and(|count| size(count) > entry.partitions.len());
    if grows && entry.mirroring.mode != Mode::Writable {
        return Err(wrong_mode(entry, "gain partitions"));
    }
    Ok(())
}

fn check_follow(follow: &Follow) -> Result<(), Refusal> {
    let Origin {
        cluster_id,
        topic_id,
    } = &follow.source;
    if cluster_id.len().max(topic_id.len()) > ID_BYTES_MAX {
        return Err(invalid(format!(
            "the ids of a source may have at most {ID_BYTES_MAX} bytes"
        )));
    }

    if follow.generation <= follow.previous.unwrap_or(0) || follow.generation > u64::MAX / 2 {
        return Err(invalid(
            "the generation must be greater than the previous one, and below 2^63".to_owned(),
        ));
    }
    Ok(())
}

/// Refuses a new mirror that was planned before a promotion. The clients may need its name now.
fn check_promotions(image: &Image, follow: &Follow) -> Result<(), Refusal> {
    let topics = image.topics.values();
    let modes = topics.map(|it| (it.mirroring.mode, it.mirroring.generation));
    if promotion_stamp(modes) == follow.promotion_stamp {
        return Ok(());
    }
    Err(conflict(
        "another topic was promoted or unfrozen meanwhile".to_owned(),
    ))
}

/// Freezes an ordinary topic. Until then, it can get records after any check that it has none.
fn reserve(
    image: &Image,
    topic: TopicId,
    entry: &TopicEntry,
    follow: &Follow,
    now_ms: i64,
) -> Result<Mirroring, Refusal> {
    if !entry.mirroring.is_unused() {
        return Err(fenced(entry));
    }
    check_promotions(image, follow)?;
    // A topic that cannot get the source's settings stays writable.
    update(image, topic, entry, &follow.settings)?;

    Ok(Mirroring {
        mode: Mode::Frozen,
        generation: RESERVED_GENERATION,
        frozen_ms: Some(now_ms),
        ..Mirroring::default()
    })
}

/// Creates a topic that is a mirror from its first moment, so that no client can write to it.
fn create(
    image: &Image,
    name: &TopicName,
    id: TopicId,
    follow: &Follow,
    now_ms: i64,
) -> Result<Change, Refusal> {
    if image.topic_by_name(name).is_some() {
        return Err(conflict(format!("topic {name} was created meanwhile")));
    }
    check_promotions(image, follow)?;

    let settings = TopicPatch::default()
        .with_partitions(Some(follow.settings.partitions))
        .with_replication_factor(follow.replication_factor);
    let new = topics::NewTopic {
        name,
        id,
        settings: &settings,
        extras: &Extras::default(),
        leader: None,
    };
    let mut change = topics::create(image, new, false, &mut None)?;

    for op in &mut change.ops {
        if let Op::AddTopic { entry, .. } = op {
            let entry = Arc::make_mut(entry);
            entry.config = checked_config(image, &follow.settings, &entry.config)?;
            entry.grown = follow.settings.grown;
            entry.tombstones_expired_ms = follow.settings.tombstones_expired_ms;
            entry.key_space = follow.settings.key_space_at(image.feature_level);
            entry.mirroring = new_mirror(follow, None, now_ms);
        }
    }
    Ok(change)
}

/// `frozen_ms` is the time up to which the topic has the source's records, if it has any.
fn new_mirror(follow: &Follow, frozen_ms: Option<i64>, now_ms: i64) -> Mirroring {
    // Only newer records are copied, so a difference in the older ones remains.
    let may_lack_tombstones = frozen_ms.is_some_and(|ms| {
        follow.predecessor_may_differ || outlasts_tombstones(&follow.settings.config, ms, now_ms)
    });
    let following = Following {
        source: follow.source.clone(),
        since_ms: now_ms,
        reported_ms: now_ms,
        contact_ms: now_ms,
        snapshot_ms: None,
        lag_records: 0,
        expired_records: 0,
        problem: None,
        may_lack_tombstones,
    };
    Mirroring {
        mode: Mode::Mirror,
        generation: follow.generation,
        predecessor: None,
        copied_ends: Vec::new(),
        inherited: None,
        frozen_ms: None,
        following: Some(Box::new(following)),
    }
}

/// Gives an existing topic to a new worker. Its log must be a prefix of the source's.
fn claim(
    image: &Image,
    topic: TopicId,
    entry: &TopicEntry,
    follow: &Follow,
    now_ms: i64,
) -> Result<Mirroring, Refusal> {
    let current = &entry.mirroring;
    if follow.previous != Some(current.generation) {
        return Err(fenced(entry));
    }

    let this_topic = Predecessor {
        origin: Origin {
            cluster_id: image.cluster_id.to_string(),
            topic_id: topic.to_string(),
        },
        generation: current.generation,
    };
    match (current.mode, &current.following) {
        (Mode::Mirror, Some(following)) if following.source == follow.source => {
            let following = Following {
                reported_ms: now_ms,
                ..Following::clone(following)
            };
            Ok(Mirroring {
                generation: follow.generation,
                following: Some(Box::new(following)),
                ..current.clone()
            })
        }
        (Mode::Frozen, _) if follow.predecessor.as_ref() == Some(&this_topic) => {
            Ok(new_mirror(follow, current.frozen_ms, now_ms))
        }
        (Mode::Frozen, _) if current.is_reserved() => {
            check_promotions(image, follow)?;
            Ok(new_mirror(follow, None, now_ms))
        }
        _ => Err(wrong_mode(entry, "become a mirror of this source")),
    }
}

fn update(
    image: &Image,
    topic: TopicId,
    entry: &TopicEntry,
    settings: &TopicSettings,
) -> Result<Vec<Op>, Refusal> {
    let mut count = TopicPatch::default().with_partitions(Some(settings.partitions));
    // A topic that was taken over may have had all partitions from the start.
    count.grown = settings.grown;
    count.key_space = settings.key_space_at(image.feature_level);
    let extras = Extras::default();
    let mut ops = topics::alter(image, &entry.name, &count, &extras, None, false)?.ops;

    let config = checked_config(image, settings, &entry.config)?;
    if config != entry.config {
        ops.push(Op::SetTopicConfig { id: topic, config });
    }

    let expired_ms = settings.tombstones_expired_ms;
    if let Some(ms) = expired_ms.filter(|_| expired_ms > entry.tombstones_expired_ms) {
        ops.push(Op::SetTombstonesExpired { id: topic, ms });
    }
    Ok(ops)
}

/// Returns the mirror's settings, if an ordinary request could have set them.
fn checked_config(
    image: &Image,
    settings: &TopicSettings,
    own: &StoredConfig,
) -> Result<StoredConfig, Refusal> {
    let config = mirrored_config(&settings.config, own);
    let extras = Extras::from_settings(&mut TopicPatch::like(&config.clone().into()));
    extras.apply(image, &TopicPatch::default(), config.clone())?;
    topics::check_config(image, &config)?;
    Ok(config)
}

/// Returns whether a source may have written and removed a tombstone since `copied_ms`.
fn outlasts_tombstones(config: &StoredConfig, copied_ms: i64, now_ms: i64) -> bool {
    let kept_ms = compaction_timing(config).tombstone_ms;
    config.compact && now_ms.saturating_sub(copied_ms) > kept_ms.max(BEHIND_MS_MIN)
}

/// Returns whether tombstones can expire between two snapshots of a mirror that is not behind.
fn has_brief_tombstones(config: &StoredConfig) -> bool {
    config.compact && compaction_timing(config).tombstone_ms < BEHIND_MS_MIN
}

/// Judges a mirror's delay by the settings that it or its source had meanwhile. The new ones may keep
/// tombstones for longer, or turn compaction off.
fn before_update(
    mut next: Mirroring,
    entry: &TopicEntry,
    settings: &TopicSettings,
    now_ms: i64,
) -> Mirroring {
    let Some(following) = &mut next.following else {
        return next;
    };
    // A reserved topic is empty, so it has no key to keep.
    if entry.mirroring.is_reserved() {
        return next;
    }
    let copied_ms = following
        .snapshot_ms
        .or(entry.mirroring.frozen_ms)
        .unwrap_or(following.since_ms);

    let expired_ms = settings.tombstones_expired_ms;
    let expired_meanwhile = expired_ms > entry.tombstones_expired_ms.max(Some(copied_ms));
    // A promotion warns of brief tombstones, but would no longer see that there were any.
    let hides_doubt =
        has_brief_tombstones(&entry.config) && !has_brief_tombstones(&settings.config);
    following.may_lack_tombstones |=
        outlasts_tombstones(&entry.config, copied_ms, now_ms) || expired_meanwhile || hides_doubt;
    next
}

fn reported(current: &Mirroring, config: &StoredConfig, report: &Report, now_ms: i64) -> Mirroring {
    let mut next = current.clone();
    let Some(following) = &mut next.following else {
        return next;
    };

    if report.lag_records.is_some() || report.snapshot_age_ms.is_some() {
        let copied_ms = following.snapshot_ms.unwrap_or(following.since_ms);
        following.may_lack_tombstones |= outlasts_tombstones(config, copied_ms, now_ms);
    }

    following.reported_ms = now_ms;
    if let Some(lag_records) = report.lag_records {
        following.contact_ms = now_ms;
        following.lag_records = lag_records;
    }
    if let Some(age_ms) = report.snapshot_age_ms {
        following.snapshot_ms = Some(now_ms.saturating_sub_unsigned(age_ms));
    }
    following.expired_records = following.expired_records.max(report.expired_records);
    following.problem = report
        .problem
        .as_ref()
        .map(|text| text[..text.floor_char_boundary(PROBLEM_BYTES_MAX)].to_owned());
    next
}

/// Changes the mode from `from` to `mode`. So that every step can be repeated, nothing changes if
/// the topic is already in `mode`, or in the `later` one.
fn enter(
    entry: &TopicEntry,
    mode: Mode,
    from: Mode,
    later: Option<Mode>,
) -> Result<Mirroring, Refusal> {
    let current = &entry.mirroring;
    if current.mode == mode || Some(current.mode) == later {
        return Ok(current.clone());
    }
    if current.mode != from {
        return Err(wrong_mode(entry, &format!("become {}", mode.as_str())));
    }

    Ok(Mirroring {
        mode,
        generation: current.generation + 1,
        frozen_ms: None,
        ..current.clone()
    })
}

fn promote(
    entry: &TopicEntry,
    generation: Option<u64>,
    source_generation: Option<u64>,
    copied_ends: &[Offset],
) -> Result<Mirroring, Refusal> {
    if copied_ends.len() > entry.partitions.len() {
        return Err(invalid(format!(
            "topic {} has fewer partitions than copied ends",
            entry.name
        )));
    }

    let mut promoted = enter(entry, Mode::Writable, Mode::Mirror, None)?;

    if let Some(generation) = generation
        && entry.mirroring.mode == Mode::Mirror
    {
        check_worker(entry, generation)?;
        let source = promoted.following.as_ref().map(|it| it.source.clone());
        promoted.predecessor = source
            .zip(source_generation)
            .map(|(origin, generation)| Predecessor { origin, generation });
        promoted.copied_ends = copied_ends.to_vec();
    }
    Ok(promoted)
}

/// Returns the operations that store a topic's new state.
///
/// If other writers may append from now on, the leader epochs are raised. A leader in the new epoch
/// has therefore applied the mode, and a trim that was meant for the old mode has no effect.
fn store(topic: TopicId, entry: &TopicEntry, mirroring: Mirroring) -> Vec<Op> {
    let mut ops = Vec::new();
    if mirroring == entry.mirroring {
        return ops;
    }

    let before = &entry.mirroring;
    let keeps_writers = mirroring.mode == before.mode
        || (mirroring.accepts_records(None) && before.accepts_records(None));
    if !keeps_writers {
        for (partition, current) in (0..).zip(&entry.partitions) {
            let mut next = current.clone();
            lead(&mut next, current.leader);
            ops.extend(changed(TopicPartition { topic, partition }, current, next));
        }
    }

    ops.push(Op::SetMirroring {
        id: topic,
        mirroring,
    });
    ops
}

fn check_worker(entry: &TopicEntry, generation: u64) -> Result<(), Refusal> {
    if entry.mirroring.accepts_state(Some(generation)) {
        return Ok(());
    }
    Err(fenced(entry))
}

fn fenced(entry: &TopicEntry) -> Refusal {
    conflict(format!(
        "topic {} was promoted, or another worker has claimed it",
        entry.name
    ))
}

fn wrong_mode(entry: &TopicEntry, wish: &str) -> Refusal {
    conflict(format!(
        "topic {} is in the mode {}, so it cannot {wish}",
        entry.name,
        entry.mirroring.mode.as_str()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::fixture;

    const DAY_MS: i64 = 86_400_000;

    fn follow(compact: bool) -> Follow {
        let mut config = StoredConfig::with_copies(1, 1);
        config.compact = compact;
        Follow {
            source: Origin {
                cluster_id: "cluster".to_owned(),
                topic_id: "topic".to_owned(),
            },
            predecessor: None,
            predecessor_may_differ: false,
            previous: None,
            promotion_stamp: 0,
            generation: 1,
            settings: TopicSettings {
                partitions: 1,
                grown: false,
                config,
                tombstones_expired_ms: None,
                key_space: None,
            },
            replication_factor: None,
        }
    }

    fn warning(mirror: &Mirroring, now_ms: i64) -> Option<String> {
        mirror.status(now_ms).copy?.warning("t")
    }

    #[test]
    fn only_the_first_promotion_stores_the_copied_ends() {
        let image = fixture::done(&fixture::image(1), &[fixture::add_topic("t", 1, &[1])]);
        let name = TopicName::try_from("t").unwrap();
        let (_, entry) = image.topic_by_name(&name).unwrap();
        let mut entry = TopicEntry::clone(entry);
        entry.mirroring = new_mirror(&follow(false), None, 0);
        assert!(promote(&entry, Some(1), None, &[7, 8]).is_err());

        entry.mirroring = promote(&entry, Some(1), None, &[7]).unwrap();
        assert_eq!(entry.mirroring.copied_ends, [7]);
        assert_eq!(entry.mirroring.predecessor, None);

        let repeated = promote(&entry, Some(1), None, &[9]).unwrap();
        assert_eq!(repeated, entry.mirroring);
    }

    #[test]
    fn a_compacted_mirror_that_was_behind_for_too_long_keeps_warning() {
        let snapshot = Report {
            snapshot_age_ms: Some(0),
            ..Report::default()
        };
        for (compact, behind_ms, warns) in [
            (true, DAY_MS, false),
            (true, DAY_MS + 1, true),
            (false, DAY_MS + 1, false),
        ] {
            let follow = follow(compact);
            let mut mirror = new_mirror(&follow, None, 0);
            for now_ms in [behind_ms, behind_ms + 5_000] {
                mirror = reported(&mirror, &follow.settings.config, &snapshot, now_ms);
                assert_eq!(warning(&mirror, now_ms).is_some(), warns);
            }

            let switched_back = new_mirror(&follow, Some(0), behind_ms);
            assert_eq!(warning(&switched_back, behind_ms).is_some(), warns);
        }
    }
}
