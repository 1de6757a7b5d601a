//! Tests of planned leader changes. They cover how fast leadership returns to a restarted broker,
//! the cases in which it must not return, and the pausing of publishes before a change.

use super::*;
use crate::control::balance::GROUP_MAX;
use crate::control::image::PartitionEntry;
use crate::limits::PARTITIONS_MAX;
use crate::peer::messages::AlterIsr;

const ALL: [u32; 3] = [1, 2, 3];

impl Cluster {
    /// Starts three brokers with topics `t0`, `t1`, … that have this many partitions in total.
    fn with_partitions(partitions: u32) -> Self {
        let mut cluster = Self::ready(&ALL);
        for topic in 0..partitions.div_ceil(PARTITIONS_MAX) {
            let count = (partitions - topic * PARTITIONS_MAX).min(PARTITIONS_MAX);
            cluster
                .create(3, &format!("t{topic}"), count, fixture::config(3, 2))
                .unwrap();
        }
        cluster
    }

    /// Restarts a broker other than the controller, after the controller has noticed that it is
    /// down.
    fn restart(&mut self, id: u32) {
        self.kill(id);
        self.until(5_000, |cluster| !cluster.image(3).is_alive(b(id)));
        self.start(id);
        self.until(5_000, |cluster| cluster.image(3).is_alive(b(id)));
    }

    /// Simulates that all followers have caught up: each partition's leader requests an ISR that
    /// contains all replicas.
    fn rejoin(&mut self) {
        self.run(10);
        let image = self.image(3).clone();
        let epoch = |id: BrokerId| image.brokers[&id].broker_epoch;
        for (partition, _, entry) in image
            .partitions()
            .filter(|(_, _, entry)| entry.isr != entry.replicas)
        {
            let leader = entry.leader.unwrap();
            let request = AlterIsr {
                partition,
                leader,
                broker_epoch: epoch(leader),
                leader_epoch: entry.leader_epoch,
                part_epoch: entry.part_epoch,
                log_end: None,
                isr: entry.replicas.iter().map(|id| (*id, epoch(*id))).collect(),
            };
            self.give(leader, Input::AlterIsr(request));
        }
        self.run(10);
    }

    /// Counts the partitions whose current leader is not their preferred replica.
    fn away(&self) -> usize {
        let is_away = |entry: &PartitionEntry| entry.leader != Some(entry.replicas[0]);
        self.image(3)
            .partitions()
            .filter(|(_, _, entry)| is_away(entry))
            .count()
    }

    /// Runs until every partition is led by its preferred replica again, and returns how long that
    /// took.
    fn until_balanced(&mut self, most: Mono) -> Mono {
        let begun = self.now;
        let mut away = self.away();
        while away > 0 {
            assert!(
                self.now < begun + most,
                "{away} leaders have not returned after {most} ms"
            );
            self.run(500);
            let before = std::mem::replace(&mut away, self.away());
            assert!(
                (away..=away + GROUP_MAX).contains(&before),
                "from {before} to {away} at once"
            );
            // Free memory, because the recorded actions hold every image.
            self.nodes
                .values_mut()
                .for_each(|node| node.actions.clear());
        }
        self.now - begun
    }

    fn elect(&mut self, broker: u32) -> Ticket {
        self.sequence += 1;
        let ticket = Ticket(self.sequence);
        let name = TopicName::try_from("t0").unwrap();
        let command = Command::Elect {
            name,
            partition: None,
            broker: Some(b(broker)),
            unclean: false,
        };
        self.give(b(3), Input::Propose { ticket, command });
        ticket
    }
}

/// Returns a cluster in which broker 1 has just restarted and is in sync again.
fn restarted(partitions: u32) -> Cluster {
    let mut cluster = Cluster::with_partitions(partitions);
    cluster.restart(1);
    cluster.rejoin();
    cluster
}

/// Makes broker 3 the leader of every partition. Returns how long it then takes until each
/// partition is led by its preferred replica again. Panics if that takes longer than `most`
/// milliseconds.
fn time_to_balance(partitions: u32, most: Mono) -> Mono {
    let mut cluster = Cluster::with_partitions(partitions);
    cluster.restart(1);
    cluster.restart(2);
    assert_eq!(leaders(cluster.image(3)), BTreeSet::from([Some(b(3))]));
    cluster.rejoin();
    cluster.until_balanced(most)
}

#[test]
fn the_leaders_of_600_partitions_return_within_two_minutes() {
    eprintln!("{} ms", time_to_balance(600, 120_000));
}

#[test]
fn the_leaders_of_10_000_partitions_return_within_five_minutes() {
    eprintln!("{} ms", time_to_balance(10_000, 300_000));
}

#[test]
fn leadership_does_not_return_to_a_replica_that_is_not_in_sync() {
    let mut cluster = Cluster::with_partitions(6);
    cluster.restart(1);
    cluster.run(90_000);
    assert!(!leads_any(cluster.image(3), b(1)));
    cluster.rejoin();
    cluster.until_balanced(2_000);
}

#[test]
fn a_broker_leads_again_only_after_30_s_without_a_fault() {
    let faults: [fn(&mut Cluster); 3] = [
        |cluster| cluster.restart(1),
        |cluster| {
            cluster.cut.extend([(b(1), b(3)), (b(3), b(1))]);
            cluster.run(40_000);
            cluster.cut.clear();
            cluster.until(5_000, |cluster| cluster.image(3).is_alive(b(1)));
        },
        |cluster| {
            cluster.give(b(1), Input::Storage { healthy: false });
            cluster.run(1_000);
            cluster.give(b(1), Input::Storage { healthy: true });
        },
    ];
    let mut cluster = restarted(6);
    for (index, fault) in faults.into_iter().enumerate() {
        fault(&mut cluster);
        cluster.rejoin();
        cluster.run(29_000);
        assert!(!leads_any(cluster.image(3), b(1)), "fault {index}");
    }
    cluster.until_balanced(3_000);
}

#[test]
fn a_partition_with_publishes_in_flight_returns_later_and_does_not_delay_others() {
    let mut cluster = restarted(600);
    let away = cluster
        .image(3)
        .partitions()
        .filter(|(_, _, entry)| entry.replicas[0] == b(1));
    cluster.busy = away
        .map(|(partition, _, _)| partition)
        .take(GROUP_MAX)
        .collect();
    cluster.run(45_000);
    assert_eq!(cluster.away(), GROUP_MAX);
    cluster.busy.clear();
    cluster.until_balanced(60_000);
}

#[test]
fn a_leader_that_an_administrator_chose_stays_for_a_minute() {
    let mut cluster = Cluster::with_partitions(6);
    cluster.run(40_000);
    cluster.elect(2);
    cluster.run(59_000);
    assert_eq!(cluster.away(), 4);
    cluster.until_balanced(3_000);
}

#[test]
fn an_election_and_a_drain_wait_for_publishes_in_flight_but_not_for_ever() {
    for drain in [false, true] {
        let mut cluster = Cluster::ready(&ALL);
        cluster.create(3, "t0", 1, fixture::config(2, 1)).unwrap();
        let name = TopicName::try_from("t0").unwrap();
        let entry = |cluster: &Cluster| {
            cluster.image(3).topic_by_name(&name).unwrap().1.partitions[0].clone()
        };
        let before = entry(&cluster);
        cluster.busy = cluster
            .image(3)
            .partitions()
            .map(|(partition, _, _)| partition)
            .collect();
        if drain {
            cluster
                .propose(
                    3,
                    Command::Drain {
                        broker: before.replicas[0],
                    },
                )
                .unwrap();
        } else {
            cluster.elect(before.replicas[1].0);
        }
        cluster.run(2_500);
        assert_eq!(entry(&cluster).leader, before.leader, "drain: {drain}");
        cluster.run(1_000);
        assert_eq!(
            entry(&cluster).leader,
            Some(before.replicas[1]),
            "drain: {drain}"
        );
    }
}

fn leads_any(image: &Image, id: BrokerId) -> bool {
    image
        .partitions()
        .any(|(_, _, entry)| entry.leader == Some(id))
}
