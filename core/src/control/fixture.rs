//! Images for tests of the control plane.

use super::image::{BrokerEntry, BrokerState, Image, Op, PartitionEntry, StoredConfig, TopicEntry};
use super::policy;
use crate::ids::{
    At, BrokerEpoch, BrokerId, ClusterId, ControllerEpoch, LeaderEpoch, PartEpoch, RunId,
    StorageId, TopicId, TopicName, Voter,
};
use crate::peer::messages::AlterIsr;
use crate::rules::Rules;
use crate::wire::admin::TopicPatch;
use std::sync::Arc;
use uuid::Uuid;

pub(super) fn b(id: u32) -> BrokerId {
    BrokerId(id)
}

/// Returns the image after these operations, which must be valid for it.
pub(crate) fn done(image: &Image, ops: &[Op]) -> Image {
    image
        .apply(
            ops,
            At {
                version: image.at.version + 1,
                ..image.at
            },
        )
        .expect("operations that fit")
}

pub(super) fn voter(id: u32) -> Voter {
    Voter {
        id: BrokerId(id),
        storage_id: storage(id),
    }
}

pub(super) fn storage(id: u32) -> StorageId {
    StorageId(Uuid::from_u128(1_000 + u128::from(id)))
}

pub(super) fn run(id: u32) -> RunId {
    RunId(Uuid::from_u128(2_000 + u128::from(id)))
}

pub(super) fn broker(id: u32) -> BrokerEntry {
    BrokerEntry {
        storage_id: storage(id),
        boot: 1,
        run_id: run(id),
        broker_epoch: BrokerEpoch(1),
        api_base: format!("http://b{id}:8080"),
        peer_base: format!("http://b{id}:9090"),
        zone: None,
        versions: (1, 1),
        sealed: None,
        state: BrokerState::Active,
        draining: false,
        rolled_back: false,
        same_versions: false,
    }
}

/// An image with `count` active brokers, all of them voters, and no topics.
pub(crate) fn image(count: u32) -> Image {
    let voters = (1..=count).map(|id| (BrokerId(id), storage(id))).collect();
    let mut image = Image::genesis(ClusterId(Uuid::from_u128(1)), ControllerEpoch(1), voters);
    image.brokers = (1..=count).map(|id| (BrokerId(id), broker(id))).collect();
    image
}

pub(super) fn settings(partitions: u32, like: &StoredConfig) -> TopicPatch {
    let owner = like.owner.clone().map(Some);
    TopicPatch::like(&like.clone().into())
        .with_partitions(Some(partitions))
        .with_owner(owner)
}

pub(super) fn config(replication_factor: u32, min_isr: u32) -> StoredConfig {
    StoredConfig::with_copies(replication_factor, min_isr)
}

/// Returns the operation that adds a topic with one partition. The partition has the given
/// replicas, all of them in sync, and the first replica is the leader.
pub(crate) fn add_topic(name: &str, min_isr: u32, replicas: &[u32]) -> Op {
    let replicas: Vec<_> = replicas.iter().map(|id| BrokerId(*id)).collect();
    let partition = PartitionEntry {
        leader: Some(replicas[0]),
        isr: replicas.clone(),
        adding: Vec::new(),
        removing: Vec::new(),
        leader_epoch: LeaderEpoch(1),
        former_min_isr: None,
        losses: Default::default(),
        placement: Default::default(),
        part_epoch: PartEpoch(1),
        replicas: replicas.clone(),
    };
    let factor = u32::try_from(replicas.len()).expect("few replicas");
    let entry = TopicEntry {
        name: TopicName::try_from(name).expect("a valid name"),
        config: config(factor, min_isr),
        partitions: vec![partition],
        grown: false,
        created: None,
        tombstones_expired_ms: None,
        key_space: None,
        has_redrives: false,
        mirroring: Default::default(),
    };
    let id = TopicId(Uuid::from_u128(name.bytes().map(u128::from).sum()));
    Op::AddTopic {
        id,
        entry: Arc::new(entry),
    }
}

/// Returns a request from the leader of the image's first partition to change the ISR to `isr`.
pub(super) fn wish(image: &Image, isr: &[u32]) -> AlterIsr {
    let (partition, _, entry) = image.partitions().next().expect("there is a partition");
    let leader = entry.leader.expect("somebody leads it");
    let epoch = |id: BrokerId| image.brokers[&id].broker_epoch;
    AlterIsr {
        partition,
        leader,
        broker_epoch: epoch(leader),
        leader_epoch: entry.leader_epoch,
        part_epoch: entry.part_epoch,
        log_end: None,
        isr: isr.iter().map(|id| (b(*id), epoch(b(*id)))).collect(),
    }
}

/// Returns the image after these brokers were fenced, and all others have responded.
pub(super) fn without(image: &Image, gone: &[u32]) -> Image {
    let gone = gone.iter().map(|id| b(*id)).collect();
    let image = done(image, &policy::fence(image, &gone, Rules::default()));

    let live = image.brokers.keys().filter(|id| image.is_alive(**id));
    let outlived = live.flat_map(|live| gone.iter().map(|id| (*live, *id)));
    done(&image, &policy::drop_outlived(&image, &outlived.collect()))
}
