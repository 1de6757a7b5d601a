//! Replica placement, and the internal topics, which gain replicas as the cluster grows.

use super::Refusal;
use super::change::{changed, conflict, size, takes_none};
use super::image::{Image, Op, PartitionEntry, Placement, StoredConfig, TopicEntry};
use crate::feature::Feature;
use crate::ids::{BrokerId, LeaderEpoch, PartEpoch, TopicId, TopicName, TopicPartition};
use crate::limits::{
    DELAY_PARTITIONS, DELAY_TOPIC, GROUP_PARTITIONS, GROUPS_TOPIC, min_isr_default,
};
use crate::loss::Losses;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of replicas of an internal topic, once the cluster has that many brokers.
const INTERNAL_REPLICAS: usize = 3;

/// The number of replicas and leaderships on each live broker, used to choose brokers for new
/// replicas.
pub(super) struct Load {
    live: BTreeMap<BrokerId, BrokerLoad>,
    /// Brokers that are fenced but not draining, and so are expected to return.
    away: Vec<BrokerId>,
    /// The zone of each broker. The map is empty unless every broker in `live` and in `away` has a
    /// zone.
    zones: BTreeMap<BrokerId, String>,
    voters: usize,
}

#[derive(Default)]
struct BrokerLoad {
    replicas: usize,
    leaderships: usize,
}

impl Load {
    pub(super) fn of(image: &Image) -> Self {
        let mut live: BTreeMap<_, _> = image
            .live_brokers()
            .map(|id| (id, BrokerLoad::default()))
            .collect();
        for (_, _, entry) in image.partitions() {
            for id in &entry.replicas {
                if let Some(load) = live.get_mut(id) {
                    load.replicas += 1;
                }
            }
            if let Some(load) = entry.leader.and_then(|id| live.get_mut(&id)) {
                load.leaderships += 1;
            }
        }

        let away: Vec<_> = image
            .brokers
            .iter()
            .filter(|(id, entry)| !entry.draining && !live.contains_key(id))
            .map(|(id, _)| *id)
            .collect();

        // Ignore zones unless every broker has one. A broker without a zone would count as being
        // alone in its zone, and would therefore get a replica of every partition.
        let with_zone = |id: &BrokerId| {
            let zone = image.brokers.get(id)?.zone.clone()?;
            Some((*id, zone))
        };
        let zones: Option<BTreeMap<_, _>> = live.keys().chain(&away).map(with_zone).collect();

        Self {
            live,
            away,
            zones: zones.unwrap_or_default(),
            voters: image.voters.len(),
        }
    }

    /// Checks that at least `wanted` brokers are alive.
    pub(super) fn enough(&self, wanted: u32) -> Result<(), Refusal> {
        if self.live.len() >= size(wanted) {
            return Ok(());
        }
        let alive = u32::try_from(self.live.len()).expect("a cluster has few brokers");
        let shortage = Refusal::TooFewBrokers { wanted, alive };

        // A controller needs a majority of the voters, so fewer are live only while brokers start,
        // stop or fail. That says nothing against the request.
        let is_unsettled = 2 * self.live.len() <= self.voters;
        if is_unsettled && self.live_or_away() >= size(wanted) {
            let detail = format!("{shortage}; retry when the others are back");
            return Err(Refusal::NotYet { detail });
        }
        Err(shortage)
    }

    /// Checks that there are enough brokers to create a partition: enough live brokers for
    /// `min_isr`, and enough brokers for the replication factor.
    ///
    /// Brokers that are temporarily down (`away`) count toward the replication factor, as in
    /// Kafka's KRaft mode. Otherwise a broker restart would either block topic creation or leave
    /// the topic with too few replicas permanently.
    pub(super) fn enough_for_new(&self, config: &StoredConfig) -> Result<(), Refusal> {
        self.enough(config.min_isr)?;
        if self.live_or_away() >= size(config.replication_factor) {
            return Ok(());
        }
        self.enough(config.replication_factor)
    }

    fn live_or_away(&self) -> usize {
        self.live.len() + self.away.len()
    }

    /// Chooses the live broker for a partition's next replica. `holders` are the brokers that
    /// already have a replica. Prefers the zones with the fewest `holders`, and within those zones
    /// the least loaded broker. Ties are broken by rotating with the partition index.
    pub(super) fn next(&self, index: u32, holders: &[BrokerId]) -> Option<BrokerId> {
        let live: Vec<_> = self.live.keys().copied().collect();
        self.best(index, &live, holders)
    }

    fn best(&self, index: u32, among: &[BrokerId], holders: &[BrokerId]) -> Option<BrokerId> {
        let turn = size(index) % among.len().max(1);
        let rotated = among[turn..].iter().chain(&among[..turn]).copied();
        let free = rotated.filter(|id| !holders.contains(id));

        let replicas_on = |id: &BrokerId| self.live.get(id).map_or(0, |load| load.replicas);
        free.min_by_key(|id| (self.neighbours(*id, holders), replicas_on(id)))
    }

    /// Returns how many of `holders` are in the broker's zone.
    pub(super) fn neighbours(&self, id: BrokerId, holders: &[BrokerId]) -> usize {
        let zone = self.zones.get(&id);
        holders
            .iter()
            .filter(|holder| zone.is_some() && self.zones.get(holder) == zone)
            .count()
    }

    /// Adds a new replica to the load of broker `id`. If `leads` is set, also adds a leadership.
    pub(super) fn carry(&mut self, id: BrokerId, leads: bool) {
        if let Some(load) = self.live.get_mut(&id) {
            load.replicas += 1;
            load.leaderships += usize::from(leads);
        }
    }

    /// Chooses the replicas of a new partition, as many as the replication factor requires. The
    /// caller has checked that there are enough brokers. A broker that is temporarily down gets a
    /// replica only if there are too few live brokers, and that replica starts outside the ISR.
    pub(super) fn place(
        &mut self,
        index: u32,
        config: &StoredConfig,
        leader: Option<BrokerId>,
    ) -> PartitionEntry {
        let count = size(config.replication_factor);

        let mut isr: Vec<_> = leader.into_iter().collect();
        while isr.len() < count
            && let Some(id) = self.next(index, &isr)
        {
            isr.push(id);
        }

        if leader.is_none() {
            // The first replica becomes the leader. Among the chosen brokers, move the one that
            // leads the fewest partitions to the front.
            let least_busy = (0..isr.len())
                .min_by_key(|position| self.live[&isr[*position]].leaderships)
                .unwrap_or(0);
            isr[..=least_busy].rotate_right(1);
        }
        for (position, id) in isr.iter().enumerate() {
            self.carry(*id, position == 0);
        }

        let mut replicas = isr.clone();
        while replicas.len() < count
            && let Some(id) = self.best(index, &self.away, &replicas)
        {
            replicas.push(id);
        }
        new_partition(replicas, isr)
    }

    /// Places new partitions on the brokers that a request specifies. As in [`Load::place`],
    /// replicas on brokers that are temporarily down start outside the ISR.
    pub(super) fn assign(
        &mut self,
        image: &Image,
        config: &StoredConfig,
        count: u32,
        assigned: &[Vec<BrokerId>],
    ) -> Result<Vec<PartitionEntry>, Refusal> {
        if assigned.len() != size(count) {
            return Err(conflict(format!(
                "{count} partitions are new, but {} have assigned replicas",
                assigned.len()
            )));
        }

        assigned
            .iter()
            .map(|replicas| self.assign_partition(image, config, replicas))
            .collect()
    }

    fn assign_partition(
        &mut self,
        image: &Image,
        config: &StoredConfig,
        replicas: &[BrokerId],
    ) -> Result<PartitionEntry, Refusal> {
        let factor = config.replication_factor;
        let distinct: BTreeSet<_> = replicas.iter().collect();
        if replicas.len() != size(factor) || distinct.len() < replicas.len() {
            return Err(conflict(format!(
                "each partition needs {factor} different brokers"
            )));
        }

        for &broker in replicas {
            let Some(entry) = image.brokers.get(&broker) else {
                return Err(Refusal::BrokerNotFound { broker });
            };
            if entry.draining {
                return Err(takes_none(image, broker));
            }
        }

        let min_isr = config.min_isr;
        let isr: Vec<_> = replicas
            .iter()
            .copied()
            .filter(|id| image.is_active(*id))
            .collect();
        if isr.len() < size(min_isr) {
            return Err(conflict(format!(
                "each partition needs {min_isr} brokers that are alive (min_isr)"
            )));
        }

        for (position, id) in isr.iter().enumerate() {
            self.carry(*id, position == 0);
        }
        Ok(new_partition(replicas.to_vec(), isr))
    }
}

fn new_partition(replicas: Vec<BrokerId>, isr: Vec<BrokerId>) -> PartitionEntry {
    PartitionEntry {
        leader: isr.first().copied(),
        isr,
        replicas,
        adding: Vec::new(),
        removing: Vec::new(),
        leader_epoch: LeaderEpoch(1),
        former_min_isr: None,
        placement: Placement::Free,
        losses: Losses::default(),
        part_epoch: PartEpoch(1),
    }
}

/// Returns the id of an internal topic. It is the same whichever controller creates the topic, and
/// differs between clusters.
fn internal_id(image: &Image, name: &str) -> TopicId {
    let mut sum = Sha256::new();
    sum.update(image.cluster_id.0.as_bytes());
    sum.update(name);
    let digest: [u8; 32] = sum.finalize().into();

    let mut bytes = [0; 16];
    bytes.copy_from_slice(&digest[..16]);
    TopicId(uuid::Builder::from_random_bytes(bytes).into_uuid())
}

/// Returns the settings of an internal topic that has `replicas` replicas of each partition. The
/// replication factor is capped at three.
pub(super) fn internal_settings(replicas: usize) -> StoredConfig {
    let replicas = replicas.min(INTERNAL_REPLICAS);
    let replication_factor = u32::try_from(replicas).expect("at most three");
    let min_isr = min_isr_default(replication_factor);
    StoredConfig {
        compact: true,
        ..StoredConfig::with_copies(replication_factor, min_isr)
    }
}

/// Creates the internal topics for consumer groups and delayed records, and gives them more
/// replicas as brokers join. Does nothing until `settled` is true, which means that the brokers
/// have had time to start.
pub(super) fn internal_topics(image: &Image, settled: bool) -> Vec<Op> {
    let target = image.live_brokers().count().min(INTERNAL_REPLICAS);
    if target == 0 || !settled {
        return Vec::new();
    }

    let groups = internal_topic(image, GROUPS_TOPIC, GROUP_PARTITIONS, target);
    // Create the topic for delayed records only once the cluster has `Feature::Queues`. Before
    // that, a broker of an older release could become the topic's leader, and it would never
    // deliver the delayed records.
    if !groups.is_empty() || !image.has(Feature::Queues) {
        return groups;
    }
    internal_topic(image, DELAY_TOPIC, DELAY_PARTITIONS, target)
}

/// Creates an internal topic with `target` replicas of each partition, or grows it to that many.
fn internal_topic(image: &Image, name: &str, partitions: u32, target: usize) -> Vec<Op> {
    let id = internal_id(image, name);
    if let Some(topic) = image.topics.get(&id) {
        return grow_internal_topic(image, id, topic, target);
    }

    let mut load = Load::of(image);
    let name = TopicName::try_from(name).expect("the internal topics' names are valid");
    let config = internal_settings(target);
    let partitions = (0..partitions)
        .map(|index| load.place(index, &config, None))
        .collect();

    let entry = Arc::new(TopicEntry {
        name,
        config,
        partitions,
        grown: false,
        created: None,
        tombstones_expired_ms: None,
        key_space: None,
        has_redrives: false,
        mirroring: Default::default(),
    });
    vec![Op::AddTopic { id, entry }]
}

fn grow_internal_topic(image: &Image, id: TopicId, topic: &TopicEntry, target: usize) -> Vec<Op> {
    let mut ops = Vec::new();

    // Compute the brokers' load only if it is needed. Computing it visits every partition, and this
    // function is called many times a second.
    let mut load = None;
    for (partition, entry) in (0..).zip(&topic.partitions) {
        let mut next = entry.clone();
        while next.replicas.len() < target {
            let load = load.get_or_insert_with(|| Load::of(image));
            let Some(broker) = load.next(partition, &next.replicas) else {
                break;
            };
            next.replicas.push(broker);
            load.carry(broker, false);
        }

        let at = TopicPartition {
            topic: id,
            partition,
        };
        ops.extend(changed(at, entry, next));
    }

    // Raise `min_isr` last, once every partition has enough in-sync replicas to keep accepting
    // writes.
    let fewest = topic
        .partitions
        .iter()
        .map(|entry| entry.replicas.len())
        .min()
        .unwrap_or(0);
    let config = internal_settings(fewest.min(target));
    let in_sync = topic
        .partitions
        .iter()
        .all(|entry| entry.isr.len() >= size(config.min_isr));
    if ops.is_empty() && in_sync && config.replication_factor > topic.config.replication_factor {
        ops.push(Op::SetTopicConfig { id, config });
    }
    ops
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture::{b, config, image};
    use std::collections::BTreeSet;

    /// Six brokers in three zones, two in each.
    fn zoned() -> Image {
        let mut image = image(6);
        for (id, entry) in &mut image.brokers {
            entry.zone = Some(format!("zone-{}", (id.0 - 1) / 2));
        }
        image
    }

    fn zones(image: &Image, holders: &[BrokerId]) -> BTreeSet<String> {
        holders
            .iter()
            .map(|id| image.brokers[id].zone.clone().unwrap())
            .collect()
    }

    #[test]
    fn replicas_are_spread_over_zones_before_load_is_looked_at() {
        let mut image = zoned();
        // Test with all brokers up, and again with broker 6 temporarily down. The replicas must
        // span all three zones in both cases.
        for away in [None, Some(b(6))] {
            if let Some(entry) = away.and_then(|id| image.brokers.get_mut(&id)) {
                entry.state = crate::control::image::BrokerState::Fenced;
            }
            let mut load = Load::of(&image);
            (0..5).for_each(|_| load.carry(b(5), false));
            for index in 0..12 {
                let placed = load.place(index, &config(3, 2), None);
                assert_eq!(
                    zones(&image, &placed.replicas).len(),
                    3,
                    "{away:?} {index}: {placed:?}"
                );
            }
        }
    }

    #[test]
    fn with_more_replicas_than_zones_each_zone_holds_some() {
        let image = zoned();
        let placed = Load::of(&image).place(0, &config(5, 2), None);
        assert_eq!(
            (placed.replicas.len(), zones(&image, &placed.replicas).len()),
            (5, 3)
        );
    }
}
