//! Random interleavings of three brokers and a controller. Committed records must never be lost or
//! change.

use super::super::*;
use super::world::*;
use crate::control::Ticket;
use proptest::prelude::*;

#[derive(Clone, Copy, Debug)]
enum Step {
    Publish(u32),
    /// A publish that the leader appends and sends at once, whatever is in flight.
    PublishUrgent(u32),
    Deliver(usize),
    Repeat(usize),
    Lose(usize),
    Sync(u32),
    Load(u32),
    Learn(u32),
    Elect(u32),
    Restart(u32),
    Wipe(u32),
    Fence(u32),
    Unfence(u32),
    /// `Trim(broker, kept)` advances the broker's log start to `kept` records below the high
    /// watermark. The new log start is often inside a batch.
    Trim(u32, u64),
    Confirm(u32),
    Wait(u64),
    Compact(u32, u64),
}

fn any_step() -> impl Strategy<Value = Step> {
    let id = 1_u32..=3;
    prop_oneof![
        8 => id.clone().prop_map(Step::Publish),
        4 => id.clone().prop_map(Step::PublishUrgent),
        30 => (0_usize..64).prop_map(Step::Deliver),
        1 => (0_usize..64).prop_map(Step::Repeat),
        2 => (0_usize..64).prop_map(Step::Lose),
        16 => id.clone().prop_map(Step::Sync),
        4 => id.clone().prop_map(Step::Load),
        8 => id.clone().prop_map(Step::Learn),
        2 => id.clone().prop_map(Step::Elect),
        1 => id.clone().prop_map(Step::Restart),
        1 => id.clone().prop_map(Step::Wipe),
        1 => id.clone().prop_map(Step::Fence),
        1 => id.clone().prop_map(Step::Unfence),
        2 => (id.clone(), 0..3_u64).prop_map(|(id, kept)| Step::Trim(id, kept)),
        2 => id.clone().prop_map(Step::Confirm),
        3 => (id, any::<u64>()).prop_map(|(id, dead)| Step::Compact(id, dead)),
        6 => (0_u64..1_500).prop_map(Step::Wait),
    ]
}

struct Run {
    /// For each leader epoch, the highest low watermark that its leader has reported. Records below
    /// a low watermark must stay deleted.
    deleted: BTreeMap<LeaderEpoch, Offset>,
    world: World,
    acked: Vec<(u64, u64)>,
    wipes: u32,
    /// The requests to confirm a broker's leadership. Each has the broker's id, the run id of its
    /// process, and the `Ticket` number that identifies the request.
    confirms: Vec<(u32, RunId, u64)>,
}

impl Run {
    fn perform(&mut self, step: Step) {
        let world = &mut self.world;
        match step {
            Step::Publish(id) => {
                world.publish(id, records(1 + id % 2, &id.to_string()), Acks::All);
            }
            Step::PublishUrgent(id) => {
                world.publish(id, records(1, "urgent"), Acks::All);
                // The second publish ends the wait. Its own acknowledgement promises no durability.
                let ticket = world.publish(id, records(1, "unsafe"), Acks::None);
                world.node(id).acked.remove(&ticket);
            }
            Step::Deliver(at) if !world.packets.is_empty() => {
                let packet = world.packets.remove(at % world.packets.len());
                world.deliver(packet);
            }
            Step::Repeat(at) if !world.packets.is_empty() => {
                // Duplicate only ISR change requests, as the real transport may. A replication
                // response arrives at most once.
                let packet = world.packets[at % world.packets.len()].clone();
                if matches!(packet, Packet::Alter(_)) {
                    world.packets.push(packet);
                }
            }
            Step::Lose(at) if !world.packets.is_empty() => {
                let packet = world.packets.remove(at % world.packets.len());
                match packet {
                    Packet::Request {
                        push,
                        from,
                        run,
                        to,
                        ..
                    } => {
                        world.packets.push(Packet::Reply {
                            push,
                            from: to,
                            to: from,
                            run,
                            reply: None,
                        });
                    }
                    Packet::Reply {
                        push,
                        from,
                        to,
                        run,
                        ..
                    } => {
                        world.packets.push(Packet::Reply {
                            push,
                            from,
                            to,
                            run,
                            reply: None,
                        });
                    }
                    Packet::Alter(_) => {}
                }
            }
            Step::Deliver(_) | Step::Repeat(_) | Step::Lose(_) => {}
            Step::Sync(id) => world.sync(id),
            Step::Load(id) => world.load(id),
            Step::Learn(id) => world.learn(id),
            Step::Elect(id) => {
                if world.isr().contains(&id) && world.is_registered(id) {
                    world.elect(id);
                }
            }
            Step::Restart(id) => self.restart(id),
            Step::Wipe(id) => {
                // Wipe at most one volume per run. R1 only guarantees that records survive the loss
                // of `min_isr - 1` volumes, and `min_isr` is 2.
                if self.wipes == 0 {
                    self.wipes += 1;
                    world.wipe(id);
                    self.restart(id);
                }
            }
            Step::Fence(id) => {
                world.fence(id);
                if world.entry().leader == Some(BrokerId(id)) {
                    self.restart(id);
                } else if world.isr() == [1, 2, 3] {
                    world.edit_part(0, |entry| {
                        entry.isr.retain(|member| member.0 != id);
                        entry.part_epoch.0 += 1;
                    });
                }
            }
            Step::Unfence(id) => world.unfence(id),
            Step::Trim(id, kept) => self.trim(id, kept),
            Step::Confirm(id) => self.confirm(id),
            Step::Compact(id, dead) => world.compact(id, dead),
            Step::Wait(ms) => {
                world.now += ms;
                (1..=3).for_each(|id| world.step(id, Input::Tick));
            }
        }
        self.note_acked();
        self.check_deleted();
    }

    /// Checks that deleted records do not reappear: once a leader has reported a low watermark, no
    /// later leader may have a record below it.
    fn check_deleted(&mut self) {
        let views = self
            .world
            .nodes
            .values()
            .filter_map(|node| node.views.get(&part(0)));
        let leaders: Vec<_> = views.filter(|view| view.role == Role::Leader).collect();
        for view in &leaders {
            let reported = self.deleted.entry(view.leader_epoch).or_default();
            *reported = view.low_watermark.max(*reported);
        }
        for view in leaders {
            let deleted = self
                .deleted
                .range(..=view.leader_epoch)
                .map(|(_, below)| *below)
                .max();
            assert!(
                Some(view.log_start) >= deleted,
                "{view:?} after {:?}",
                self.deleted
            );
        }
    }

    fn trim(&mut self, id: u32, kept: u64) {
        let Some(view) = self.world.nodes[&id].views.get(&part(0)) else {
            return;
        };
        let leader_epoch = view.leader_epoch;
        let to = view.high_watermark.saturating_sub(kept);
        self.world.step(
            id,
            Input::Trim {
                partition: part(0),
                leader_epoch,
                to,
            },
        );
    }

    fn confirm(&mut self, id: u32) {
        let node = &self.world.nodes[&id];
        let Some(leader_epoch) = node.views.get(&part(0)).map(|view| view.leader_epoch) else {
            return;
        };
        let ticket = u64::try_from(self.confirms.len()).unwrap();
        self.confirms.push((id, node.run, ticket));
        self.world.step(
            id,
            Input::Confirm {
                ticket: Ticket(ticket),
                partition: part(0),
                leader_epoch,
            },
        );
    }

    /// Checks that an idle partition recovers after the faults stop (V1). The replicas must
    /// converge without a new publish, leader epoch or registration.
    fn rest(&mut self) {
        let world = &mut self.world;
        (1..=3).for_each(|id| world.unfence(id));
        let Some(BrokerId(leader)) = world.entry().leader else {
            return;
        };
        world.run(4_000);
        assert_eq!(world.isr(), [1, 2, 3], "everyone is in sync again");
        let led = world.view(leader);
        assert_eq!(led.high_watermark, led.log_end);
        for view in (1..=3).map(|id| world.view(id)) {
            assert!(
                view.high_watermark == led.log_end && view.log_start >= led.log_start,
                "{view:?} {led:?}"
            );
        }
        for (id, run, ticket) in &self.confirms {
            let node = &world.nodes[id];
            assert!(
                node.run != *run || node.confirmed.contains_key(ticket),
                "question {ticket} is open"
            );
        }
    }

    fn restart(&mut self, id: u32) {
        self.world.crash(id);
        self.world.start(id);
        self.world.register(id);
    }

    fn note_acked(&mut self) {
        for node in self.world.nodes.values_mut() {
            let answers = std::mem::take(&mut node.acked).into_values().flatten();
            self.acked
                .extend(answers.map(|at| (at.base_offset, u64::from(at.leader_epoch.0))));
        }
    }

    /// Checks R1: every acknowledged record is committed and, after the faults stop, is stored and
    /// readable on every broker.
    fn heal(&mut self) {
        for id in 1..=3 {
            self.world.register(id);
        }
        if self.world.entry().leader.is_none() {
            return;
        }
        self.world.learn_all();
        self.world.run(4_000);
        // Publish more records, so that all logs become equal. A follower keeps its uncommitted
        // records until the leader sends different records for those offsets.
        let leader = self.world.entry().leader.expect("there is one").0;
        let last = self.world.publish(leader, records(40, "end"), Acks::All);
        self.world.run(1_000);
        assert!(
            self.world.nodes[&leader].acked[&last].is_ok(),
            "publishing works again"
        );
        self.note_acked();
        let world = &self.world;
        assert_eq!(world.isr(), [1, 2, 3], "everyone is in sync again");
        let shown = world.view(1).high_watermark;
        let start = (1..=3).map(|id| world.view(id).log_start).max().unwrap();
        let kept = |id| {
            world
                .epochs(id)
                .into_iter()
                .filter(|at| at.0 >= start)
                .collect::<Vec<_>>()
        };
        for id in 1..=3 {
            assert_eq!(
                (world.view(id).high_watermark, kept(id)),
                (shown, kept(1)),
                "broker {id}"
            );
        }
        let committed = world.committed.get(&part(0)).map_or(&[][..], Vec::as_slice);
        for (offset, epoch) in &self.acked {
            let held = committed.iter().any(|batch| {
                batch.base_offset() <= *offset
                    && *offset < batch.end_offset()
                    && u64::from(batch.leader_epoch().0) == *epoch
            });
            assert!(
                held && *offset < shown,
                "offset {offset} of epoch {epoch} was acknowledged and is gone"
            );
        }
        assert!(world.alarms.is_empty(), "{:?}", world.alarms);
    }
}

fn run(steps: &[Step], keep_alives: bool) {
    let world = if keep_alives {
        World::new(1)
    } else {
        World::new(1).without_keep_alives()
    };
    let mut run = Run {
        world,
        acked: Vec::new(),
        wipes: 0,
        confirms: Vec::new(),
        deleted: BTreeMap::new(),
    };
    run.world.learn_all();
    steps.iter().for_each(|step| run.perform(*step));
    run.rest();
    run.heal();
}

proptest! {
    #![proptest_config(ProptestConfig { max_shrink_iters: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn committed_records_are_never_lost_or_shown_differently(steps in prop::collection::vec(any_step(), 0..250)) {
        run(&steps, true);
    }

    #[test]
    fn replicas_agree_without_keep_alives(steps in prop::collection::vec(any_step(), 0..250)) {
        run(&steps, false);
    }
}
