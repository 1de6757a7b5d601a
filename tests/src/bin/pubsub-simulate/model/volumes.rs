//! Operations on the brokers' volumes. Pubsub survives the loss or corruption of one, so only a
//! healthy cluster loses one, and all later damage goes to a broker that may be corrupt already.

use super::faults::{Congestion, Fault};
use super::operation::Ending;
use super::run::{Run, TOPICS};
use super::sqs;
use super::state::Topic;
use super::transactions::Transaction;
use anyhow::Result;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_tests::cluster::ids_of;
use pubsub_tests::simulation::{self, Failure};
use std::collections::BTreeSet;
use std::fs::File;
use std::os::unix::fs::FileExt;

/// The model at the time when the volumes were copied.
pub(super) struct Snapshot {
    topics: [Topic; 2 * TOPICS],
    granted: BTreeSet<usize>,
    sqs: sqs::Model,
}

pub(super) fn storage_key(number: u8) -> String {
    STANDARD.encode([number + 1; 32])
}

impl Run {
    pub(super) async fn replace_volume(&mut self, topic: usize) -> Result<()> {
        let Some(broker) = self.expendable_broker().await? else {
            return Ok(());
        };
        let replicas = ids_of(&self.first_partition(topic).await?["replicas"]);
        let wipe = |id| {
            self.caller.cluster.wipe(id);
            Ok(())
        };
        self.caller.faults.while_stopped(&[broker], wipe).await?;

        if replicas.contains(&broker) {
            self.await_copy_start(topic, broker, Congestion::start())
                .await;
        }
        Ok(())
    }

    pub(super) async fn flip_bit(&mut self, pick: usize) -> Result<()> {
        let Some(broker) = self.expendable_broker().await? else {
            return Ok(());
        };
        let data = self.caller.cluster.place(broker).data;
        let mut files = Vec::new();
        for entry in data.read_dir()?.chain(data.join("segments").read_dir()?) {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|it| it == "sqlite" || it == "sqlite-wal")
            {
                files.push(path);
            }
        }
        files.sort();

        let first = pick % files.len();
        files.rotate_left(first);

        // Most of a small file is zeros and schema, so half of the flips look for a record.
        let is_target = |bytes: &[u8]| match pick / 1_000 % 2 {
            0 => bytes[0] != 0,
            _ => bytes == b"kkkkk" || bytes == b"hello",
        };
        let target = files.iter().find_map(|path| {
            let bytes = std::fs::read(path).ok()?;
            let start = pick % bytes.len().max(1);
            let at = start + bytes[start..].windows(5).position(is_target)?;
            Some((path, at, bytes[at]))
        });
        let Some((path, at, byte)) = target else {
            return Ok(());
        };

        self.logs.flipped_bits += 1;
        self.caller.faults.note_corruption(broker);
        self.caller.cluster.sync_volume(broker);
        eprintln!("          byte {at} of {}", path.display());
        let file = File::options().write(true).open(path)?;
        Ok(file.write_all_at(&[byte ^ (1 << (pick / 7 % 8))], at as u64)?)
    }

    /// Starts in a healthy cluster, where the broker has the most ways to respond to the failure.
    pub(super) async fn fail_start(&self, failure: Failure, kill: bool) -> Result<()> {
        if !simulation::is_active() {
            return Ok(());
        }
        self.caller.await_health().await?;
        let fault = Fault::IoErrors {
            failure,
            restarts: false,
        };
        self.caller.faults.restart_with(self.via, kill, fault).await
    }

    async fn expendable_broker(&self) -> Result<Option<u32>> {
        if self.setup.brokers == 1 {
            return Ok(None);
        }
        self.caller.await_health().await?;
        Ok(Some(
            self.caller.faults.corrupt_broker().unwrap_or(self.via),
        ))
    }

    pub(super) async fn take_snapshot(&mut self) -> Result<()> {
        if self.snapshot.is_some() || self.setup.has_concurrent_clients {
            return Ok(());
        }
        self.end_transaction(Ending::Commit).await?;
        self.caller.await_health().await?;

        let cluster = &self.caller.cluster;
        self.caller
            .faults
            .while_stopped(&cluster.ids(), |id| cluster.copy_volume(id))
            .await?;
        self.followers.note_snapshot();
        self.snapshot = Some(Snapshot {
            topics: self.topics.clone(),
            granted: self.granted.clone(),
            sqs: self.sqs.clone(),
        });
        Ok(())
    }

    pub(super) async fn roll_back(&mut self) -> Result<()> {
        let Some(Snapshot {
            topics,
            granted,
            sqs,
        }) = self.snapshot.take()
        else {
            return Ok(());
        };
        self.caller.faults.calm().await;
        let cluster = &self.caller.cluster;
        self.caller
            .faults
            .while_stopped(&cluster.ids(), |id| cluster.roll_volume_back(id))
            .await?;

        self.followers.roll_back(&topics);
        self.topics = topics;
        self.granted = granted;
        self.sqs = sqs;
        self.transaction = Transaction::default();
        self.receipts.clear();
        self.is_rolled_back |= self.is_mirrored;
        self.reach("all volumes are rolled back", true);
        Ok(())
    }

    pub(super) async fn rotate_key(&mut self) -> Result<()> {
        self.storage_key += 1;
        let old: Vec<_> = (0..self.storage_key).map(storage_key).collect();
        let variables = [
            ("PUBSUB_STORAGE_KEY", &*storage_key(self.storage_key)),
            ("PUBSUB_STORAGE_KEYS_OLD", &*old.join(",")),
        ];
        self.caller.cluster.set_environment(self.via, &variables);
        self.restart(false).await
    }
}
