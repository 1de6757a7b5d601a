//! Generates a plan from a seed.
//!
//! Each seed enables a few features, settings and faults. With all of them at once, no two would
//! meet often enough to interact.

use super::choices::{Choices, Choose, Phrase};
use super::faults::Fault;
use super::operation::{Action, Operation, Proposed, Protocol, Verdict};
use super::plan::{Plan, Setback, Setup};
use super::record::{Payload, Sample};
use super::sqs::{Queue, Step};
use pubsub_tests::simulation::{Failure, FileCall};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const OPERATIONS_MIN: usize = 80;
/// The limit for the sum of a plan's costs; see [`cost`].
const COST_MAX: usize = 6;

struct Feature {
    /// How likely a seed is to enable the feature, compared with the others in its list.
    weight: u32,
    /// Changes the setup, and adds disruptions.
    enable: Choose<()>,
    phrases: &'static [Phrase],
}

/// What clients do. A seed enables one to three of these.
const USES: &[Feature] = &[
    GROUPS,
    QUEUES,
    DEAD_LETTERS,
    SHARE_GROUPS,
    DEDUPLICATION,
    DELAYS,
    TRANSACTIONS,
    COMPACTION,
    RETENTION,
    STREAMS,
    LARGE_RECORDS,
    GRANTS,
    VALUES,
    SQS,
    PREVIEWS,
];
/// What operators and machines do meanwhile. A seed enables one to three of these too.
const CHANGES: &[Feature] = &[
    TOPICS,
    RESTARTS,
    REPLICAS,
    DRAINS,
    LOST_VOLUMES,
    UNCLEAN_ELECTIONS,
    CORRUPTION,
    SNAPSHOTS,
    BACKUPS,
    MIRRORING,
    KEY_ROTATION,
    STATUS,
    LASTING_FAULTS,
];

const RECORDS: Feature = Feature {
    weight: 0,
    enable: |_| {},
    phrases: &[
        |c| vec![c.publish(), c.publish()],
        |c| vec![c.publish(), c.read()],
        |c| vec![c.publish_one_of(&[Payload::Kilobytes])],
        |c| {
            vec![c.with(|c| Action::PublishOnce {
                sample: c.sample(),
                pick: c.pick(),
            })]
        },
    ],
};

const GROUPS: Feature = Feature {
    weight: 3,
    enable: |_| {},
    phrases: &[
        |c| vec![c.publish(), c.commit(), c.on(Action::Poll)],
        |c| vec![c.publish(), c.join(), c.on(Action::Lag)],
        |c| vec![c.join(), c.disruption(), c.on(Action::Lag)],
        |c| {
            vec![
                c.commit(),
                c.with(|c| Action::DeleteOffset { pick: c.pick() }),
                c.on(Action::Poll),
            ]
        },
        |c| vec![c.commit(), c.on(Action::DeleteGroup), c.on(Action::Lag)],
    ],
};

const QUEUES: Feature = Feature {
    weight: 4,
    enable: |_| {},
    phrases: &[
        |c| vec![c.publish(), c.take(), c.any_ack(), c.any_ack()],
        |c| {
            vec![
                c.publish(),
                c.take(),
                c.disruption(),
                c.any_ack(),
                c.ack_expired(),
            ]
        },
        |c| {
            vec![
                c.publish(),
                c.take(),
                c.ack(Verdict::Snooze),
                c.on(Action::Lag),
            ]
        },
        |c| vec![c.take(), c.reset(), c.take(), c.ack_expired()],
        |c| {
            let start = c.with(|c| Action::StartFrom {
                queue: c.queue,
                is_latest: c.rng.random_ratio(3, 4),
            });
            vec![c.publish(), start, c.disruption(), c.take()]
        },
        |c| {
            vec![
                c.publish(),
                c.on(Action::Pause { queue: c.queue }),
                c.take(),
            ]
        },
        |c| {
            vec![
                c.on(Action::ToggleFair { queue: c.queue }),
                c.publish(),
                c.take(),
                c.disruption(),
                c.take(),
            ]
        },
        |c| vec![c.on(Action::Pace { queue: c.queue }), c.take()],
        |c| {
            vec![c.with(|c| Action::TakeSelected {
                queue: c.queue,
                priority: c.rng.random(),
            })]
        },
        |c| {
            vec![
                c.with(|c| Action::Cancel {
                    queue: c.queue,
                    pick: c.pick(),
                }),
                c.on(Action::FindJobs { queue: c.queue }),
            ]
        },
    ],
};

const DEAD_LETTERS: Feature = Feature {
    weight: 3,
    enable: |_| {},
    phrases: &[
        |c| {
            vec![
                c.take(),
                c.ack(Verdict::Retry),
                c.take(),
                c.ack(Verdict::Retry),
            ]
        },
        |c| vec![c.publish(), c.take(), c.ack(Verdict::Dead), c.republish()],
        |c| {
            vec![
                c.publish(),
                c.take(),
                c.ack(Verdict::Dead),
                c.redrive(),
                c.take(),
                c.repeat_dead_letter(),
            ]
        },
        |c| {
            vec![
                c.take(),
                c.ack(Verdict::Dead),
                c.redrive(),
                c.repeat_dead_letter(),
                c.disruption(),
                c.redrive(),
            ]
        },
        |c| {
            vec![
                c.take(),
                c.ack(Verdict::Dead),
                c.on(Action::Discard { queue: c.queue }),
            ]
        },
    ],
};

const SHARE_GROUPS: Feature = Feature {
    weight: 2,
    enable: |_| {},
    phrases: &[
        |c| vec![c.publish(), c.share()],
        |c| vec![c.take(), c.any_ack(), c.share()],
        |c| {
            vec![
                c.with(|c| Action::ReplayShare {
                    queue: c.queue,
                    deletes: c.rng.random(),
                }),
                c.share(),
            ]
        },
    ],
};

const DEDUPLICATION: Feature = Feature {
    weight: 2,
    enable: |_| {},
    phrases: &[
        |c| {
            vec![
                c.publish_keyed(),
                c.publish_keyed(),
                c.disruption(),
                c.on(Action::RepeatKeyed),
            ]
        },
        |c| vec![c.publish_keyed(), c.on(Action::CancelDelayed)],
    ],
};

const DELAYS: Feature = Feature {
    weight: 2,
    enable: |_| {},
    phrases: &[
        |c| vec![c.delay(20)],
        |c| vec![c.delay(1_000), c.disruption()],
        |c| vec![c.on(Action::CancelAllDelayed), c.publish_keyed()],
    ],
};

const TRANSACTIONS: Feature = Feature {
    weight: 5,
    enable: |_| {},
    phrases: &[
        |c| vec![c.transact()],
        |c| vec![c.transact(), c.transact(), c.end(), c.read()],
        |c| {
            vec![
                c.transact(),
                c.publish(),
                c.on(Action::Poll),
                c.on(Action::Lag),
                c.end(),
            ]
        },
        |c| vec![c.transact(), c.disruption(), c.read(), c.end()],
    ],
};

const COMPACTION: Feature = Feature {
    weight: 10,
    enable: |c| {
        c.keys = c.one_of(&[6, 12, 24]);
        c.setup.tombstone_ms = c.rng.random_ratio(5, 6).then_some(500);
        c.setup.compaction_lag_ms = c.rng.random_ratio(1, 4).then_some(1_000);
        if c.rng.random_ratio(3, 4) {
            c.opening = vec![
                c.set_all_keys(),
                c.change_keys(),
                c.on(Action::Compact(None)),
            ];
        }
    },
    phrases: &[
        |c| {
            vec![
                c.with(|c| Action::Compact(Some(c.version()))),
                c.on(Action::LookUp),
                c.end(),
            ]
        },
        |c| {
            (0..3)
                .flat_map(|_| [c.change_keys(), c.change_keys(), c.wait()])
                .collect()
        },
        |c| vec![c.disruption(), c.change_keys(), c.change_keys(), c.wait()],
        |c| {
            away(c, |c| {
                vec![c.change_keys(), c.rewrite_key(), c.wait(), c.wait()]
            })
        },
        |c| {
            vec![
                c.change_keys(),
                c.rewrite_key(),
                c.change_keys(),
                c.wait(),
                c.wait(),
            ]
        },
        |c| {
            let samples = c.key_changes();
            vec![
                c.transact_all(samples),
                c.change_keys(),
                c.change_keys(),
                c.end(),
                c.wait(),
            ]
        },
    ],
};

const RETENTION: Feature = Feature {
    weight: 3,
    enable: |_| {},
    phrases: &[
        |c| vec![c.on(Action::Trim)],
        |c| vec![c.publish(), c.purge(), c.disruption()],
        |c| vec![c.publish(), c.take(), c.purge(), c.take()],
        |c| {
            vec![
                c.take(),
                c.ack(Verdict::Done),
                c.on(Action::TrimFinished { queue: c.queue }),
            ]
        },
    ],
};

const PREVIEWS: Feature = Feature {
    weight: 3,
    enable: |_| {},
    phrases: &[
        |c| {
            let purge = c.previewed(|c| Proposed::Purge { pick: c.pick() });
            vec![c.take(), c.any_ack(), c.disruption(), purge]
        },
        |c| {
            let reset = c.previewed(|c| Proposed::Reset {
                to_latest: c.rng.random(),
            });
            vec![c.take(), c.any_ack(), c.disruption(), reset, c.take()]
        },
        |c| {
            let cancel = c.with(|c| Action::Cancel {
                queue: c.queue,
                pick: c.pick(),
            });
            let replay = c.previewed(|c| Proposed::Replay { pick: c.pick() });
            vec![
                c.publish(),
                c.take(),
                cancel,
                c.any_ack(),
                replay,
                c.disruption(),
                c.take(),
                c.ack_expired(),
            ]
        },
        |c| {
            let proposed = c.previewed(|c| {
                c.one_of(&[Proposed::Trim, Proposed::Filter, Proposed::DeleteTopic])
            });
            vec![c.publish(), c.take(), c.any_ack(), c.disruption(), proposed]
        },
        |c| {
            let deletion = c.previewed(|_| Proposed::DeleteGroup);
            let cancellation = c.previewed(|_| Proposed::CancelDelayed);
            let (publish, commit) = (c.publish(), c.commit());
            vec![publish, commit, c.disruption(), deletion, cancellation]
        },
    ],
};

const STREAMS: Feature = Feature {
    weight: 2,
    enable: |_| {},
    phrases: &[
        |c| vec![c.publish(), c.on(Action::FollowSelector)],
        |c| away(c, |c| vec![c.publish(), c.purge(), c.disruption()]),
        |c| away(c, |c| vec![c.disruption(), c.publish(), c.disruption()]),
        |c| vec![c.on(Action::ReadFiltered)],
        |c| {
            vec![c.with(|c| Action::StreamLive {
                sample: c.sample(),
                pick: c.pick(),
            })]
        },
    ],
};

/// Lets readers catch up before and after some operations.
fn away(c: &mut Choices, operations: fn(&mut Choices) -> Vec<Operation>) -> Vec<Operation> {
    let follow = |c: &mut Choices| vec![c.publish(), c.on(Action::FollowSelector)];
    [follow(c), operations(c), follow(c)]
        .into_iter()
        .flatten()
        .collect()
}

const LARGE_RECORDS: Feature = Feature {
    weight: 1,
    enable: |_| {},
    phrases: &[
        |c| vec![c.publish_one_of(Payload::LARGE), c.take(), c.any_ack()],
        |c| vec![c.configure(false), c.publish_one_of(&[Payload::Huge])],
        |c| {
            vec![
                c.configure(true),
                c.publish_one_of(&[Payload::Huge]),
                c.take(),
                c.any_ack(),
            ]
        },
    ],
};

const GRANTS: Feature = Feature {
    weight: 2,
    enable: |c| c.setup.is_authenticated = true,
    phrases: &[
        |c| vec![c.on(Action::Grant(true)), c.disruption()],
        |c| vec![c.on(Action::Grant(false)), c.publish()],
    ],
};

const VALUES: Feature = Feature {
    weight: 3,
    enable: |_| {},
    phrases: &[
        |c| vec![c.publish(), c.on(Action::ReadBytes)],
        |c| {
            vec![
                c.with(|c| Action::Enforce(c.protocol())),
                c.publish(),
                c.disruption(),
                c.publish_one_of(&[Payload::Json, Payload::Null]),
                c.publish(),
            ]
        },
    ],
};

const SQS: Feature = Feature {
    weight: 3,
    enable: |c| c.setup.has_sqs = true,
    phrases: &[
        |c| {
            let (delete, again) = (c.pick(), c.pick());
            let steps = [
                Step::Delete { pick: delete },
                Step::Receive,
                Step::Delete { pick: again },
            ];
            after_receive(c, steps)
        },
        |c| {
            let (hold, release) = (c.pick(), c.pick());
            let steps = [
                Step::Hold { pick: hold },
                Step::Receive,
                Step::Release { pick: release },
            ];
            after_receive(c, steps)
        },
        |c| after_receive(c, [Step::Repeat, Step::Receive, Step::Receive]),
        |c| {
            let step = if c.rng.random() {
                Step::Purge
            } else {
                Step::Recreate
            };
            after_receive(c, [step, Step::Repeat, Step::Receive])
        },
        |c| {
            let send = Step::Send {
                groups: vec![0],
                delay_seconds: 1,
            };
            // The purge meets the delivery.
            let ms = c.rng.random_range(990..1_030);
            let on_queue = |step| Action::Sqs(Queue::Standard, step);
            let actions = [on_queue(send), Action::Wait { ms }, on_queue(Step::Purge)];
            actions.map(|action| c.on(action)).into()
        },
        |c| {
            let receive = c.on(Action::Sqs(Queue::Standard, Step::Receive));
            let timeout = c.on(Action::Wait { ms: 2_500 });
            let mut operations = vec![
                send_to(c, Queue::Standard),
                receive.clone(),
                timeout.clone(),
            ];
            operations.extend([receive, c.disruption(), timeout]);

            let last = match c.rng.random_range(0..3) {
                0 => Step::Redrive,
                1 => Step::Move,
                _ => Step::Delete { pick: c.pick() },
            };
            operations.extend([Step::Receive, last].map(|it| c.on(Action::Sqs(Queue::Failed, it))));
            operations
        },
    ],
};

fn send_to(c: &mut Choices, queue: Queue) -> Operation {
    let count = c.rng.random_range(1..=4);
    let step = Step::Send {
        groups: (0..count).map(|_| c.rng.random_range(0..3)).collect(),
        delay_seconds: c.one_of(&[0, 0, 1, 5]),
    };
    c.on(Action::Sqs(queue, step))
}

/// Sends and receives messages, and then takes the steps with a disruption among them.
fn after_receive(c: &mut Choices, steps: [Step; 3]) -> Vec<Operation> {
    let queue = c.one_of(&[Queue::Standard, Queue::Fifo]);
    let mut operations = vec![send_to(c, queue), c.on(Action::Sqs(queue, Step::Receive))];
    operations.extend(steps.map(|step| c.on(Action::Sqs(queue, step))));
    operations.insert(c.rng.random_range(1..operations.len()), c.disruption());
    operations
}

const TOPICS: Feature = Feature {
    weight: 3,
    enable: |c| c.disruptions.push(Choices::recreate),
    phrases: &[
        |c| {
            vec![c.with(|c| Action::AddPartition {
                protocol: c.protocol(),
            })]
        },
        |c| vec![c.configure(false)],
        |c| {
            vec![c.with(|c| Action::ExceedQuota {
                protocol: c.protocol(),
                grows: c.rng.random(),
            })]
        },
        |c| vec![c.recreate(), c.publish()],
    ],
};

const RESTARTS: Feature = Feature {
    weight: 3,
    enable: |c| c.disruptions.push(Choices::restart),
    phrases: &[
        |c| vec![c.restart()],
        |c| {
            vec![c.with(|c| Action::StopAll {
                apart_ms: c.one_of(&[0, 5, 100]),
            })]
        },
        |c| {
            let start = |c: &mut Choices| Action::FailStart {
                failure: start_failure(c),
                kill: c.rng.random(),
            };
            vec![c.with(start), c.with(start)]
        },
    ],
};

const REPLICAS: Feature = Feature {
    weight: 8,
    enable: |c| {
        c.allow_copies();
        c.disruptions
            .extend([Choices::set_replication_factor, Choices::elect])
    },
    phrases: &[
        |c| vec![c.set_replication_factor(), c.on(Action::ReadReplicas)],
        |c| {
            vec![
                c.on(Action::ToggleReplica),
                c.on(Action::Elect(Protocol::Kafka)),
            ]
        },
        |c| {
            vec![
                c.with(|c| Action::Move {
                    protocol: c.protocol(),
                    pick: c.pick(),
                }),
                c.elect(),
                c.on(Action::CancelMoves),
            ]
        },
        |c| {
            let fewer = c.on(Action::SetReplicationFactor(2));
            let more = c.on(Action::SetReplicationFactor(3));
            [vec![fewer], c.meanwhile(), vec![more], c.during_copy()].concat()
        },
        |c| {
            let toggle = c.on(Action::ToggleReplica);
            [
                vec![toggle.clone(), c.disruption()],
                c.meanwhile(),
                vec![toggle],
                c.during_copy(),
            ]
            .concat()
        },
    ],
};

const DRAINS: Feature = Feature {
    weight: 1,
    enable: |c| c.setup.brokers = 5,
    phrases: &[
        |c| vec![c.on(Action::Drain(true)), c.disruption()],
        |c| vec![c.on(Action::Drain(false))],
        |c| vec![c.with(|c| Action::Rebalance(c.rng.random())), c.wait()],
    ],
};

const LOST_VOLUMES: Feature = Feature {
    weight: 6,
    enable: Choices::allow_copies,
    phrases: &[|c| {
        // One broker, or several in turn, as when a pool of nodes is replaced.
        let mut replacement = c.on(Action::ReplaceVolume);
        let mut operations = Vec::new();
        for _ in 0..c.rng.random_range(1..=3) {
            operations.push(replacement.clone());
            operations.extend(c.during_copy());
            replacement.via = replacement.via % c.setup.brokers + 1;
        }
        operations
    }],
};

const UNCLEAN_ELECTIONS: Feature = Feature {
    weight: 3,
    enable: Choices::allow_copies,
    phrases: &[|c| {
        let loss = c.with(|c| Action::LoseEnd {
            queue: c.queue,
            pick: c.pick(),
        });
        vec![loss, c.disruption(), c.take(), c.ack_expired()]
    }],
};

const CORRUPTION: Feature = Feature {
    weight: 2,
    enable: |c| c.setup.scrubs_often = c.rng.random(),
    phrases: &[|c| {
        vec![
            c.with(|c| Action::FlipBit {
                pick: c.rng.random_range(0..1 << 24),
            }),
            c.disruption(),
        ]
    }],
};

const SNAPSHOTS: Feature = Feature {
    weight: 3,
    // A rollback matters most to whoever remembers what came after the snapshot.
    enable: |c| c.setup.has_standby |= c.rng.random_ratio(2, 3),
    phrases: &[|c| {
        let mut operations = vec![c.on(Action::Snapshot)];
        operations.extend(c.meanwhile());
        if c.rng.random() {
            operations.extend(away(c, roll_back));
        } else {
            operations.extend(roll_back(c));
        }
        operations
    }],
};

fn roll_back(c: &mut Choices) -> Vec<Operation> {
    let mut operations = vec![c.on(Action::AwaitMirror)];
    if c.rng.random_ratio(2, 3) {
        operations.push(c.on(Action::StopMirror));
    }
    operations.push(c.on(Action::RollBack));
    operations.extend(c.client_phrase());
    operations.extend(c.meanwhile());
    operations
}

const BACKUPS: Feature = Feature {
    weight: 3,
    enable: |c| {
        c.disruptions.push(|c| c.on(Action::BackUpAndRestore));
        c.disruptions.push(Choices::interrupt_restore);
    },
    phrases: &[|c| vec![c.publish(), c.disruption(), c.on(Action::BackUpAndRestore)]],
};

const MIRRORING: Feature = Feature {
    weight: 3,
    enable: |c| {
        c.setup.has_standby = true;
        c.disruptions.push(Choices::interrupt_mirror);
    },
    phrases: &[
        |c| vec![c.on(Action::StartMirror), c.on(Action::AwaitMirror)],
        |c| vec![c.on(Action::AwaitMirror), c.on(Action::StopMirror)],
    ],
};

const KEY_ROTATION: Feature = Feature {
    weight: 1,
    enable: |_| {},
    phrases: &[|c| vec![c.on(Action::RotateKey), c.publish()]],
};

const STATUS: Feature = Feature {
    weight: 1,
    enable: |_| {},
    phrases: &[|c| vec![c.on(Action::Inspect)]],
};

const LASTING_FAULTS: Feature = Feature {
    weight: 4,
    enable: |_| {},
    phrases: &[|c| {
        let fault = match c.rng.random_ratio(1, 10) {
            true => Fault::PowerLoss,
            false => c.one_of(PARTIAL_FAULTS)(c),
        };
        let uses_all = c.rng.random_ratio(1, 3);
        vec![c.on(Action::Endure { fault, uses_all })]
    }],
};

/// A seed enables up to three faults of this list and the next.
const SUDDEN_FAULTS: &[Choose<Fault>] = &[
    |_| Fault::Kill,
    |_| Fault::PowerLoss,
    |_| Fault::Blackout,
    |_| Fault::KillDiscovery,
    |c| Fault::IoErrors {
        failure: start_failure(c),
        restarts: true,
    },
    |c| Fault::ClockJump {
        ms: c.one_of(&[-7_200_000, -10_000, 10_000, 7_200_000]),
    },
];

/// A broker keeps running with these, but cannot do all of its work.
const PARTIAL_FAULTS: &[Choose<Fault>] = &[
    |_| Fault::Pause,
    |_| Fault::CutOff,
    |_| Fault::CutLink,
    |_| Fault::DropLargePackets,
    |c| Fault::SlowLinks {
        ms: c.one_of(&[20, 500]),
    },
    |c| Fault::SlowDisk {
        ms: c.one_of(&[20, 500, 3_600_000]),
    },
    |c| Fault::FullDisk {
        free_bytes: c.one_of(&[0, 20_000, 32 << 20]),
    },
    |c| Fault::IoErrors {
        failure: Failure {
            call: c.one_of(FILE_CALLS),
            skip: c.magnitude(4),
            count: c.one_of(&[1, u32::MAX]),
        },
        restarts: c.rng.random_ratio(1, 4),
    },
];

const FILE_CALLS: &[FileCall] = &[
    FileCall::Open,
    FileCall::Create,
    FileCall::Read,
    FileCall::Read,
    FileCall::Write,
    FileCall::Sync,
    FileCall::Rename,
];

/// Fails one call of a broker's start. Most of those are reads.
fn start_failure(c: &mut Choices) -> Failure {
    let call = c.one_of(FILE_CALLS);
    let skip = match call {
        FileCall::Read => c.magnitude(10) + c.rng.random_range(0..64),
        FileCall::Create => c.magnitude(2),
        FileCall::Open | FileCall::Write | FileCall::Sync | FileCall::Rename => c.magnitude(5),
    };
    Failure {
        call,
        skip,
        count: 1,
    }
}

/// Odd seeds have setbacks. They end after a few writes, so that every task makes progress.
fn setbacks(seed: u64) -> Vec<Setback> {
    use Setback::{Fail, Hold, HoldResponse, LoseResponse, Pass};

    let kinds = [
        Pass,
        Pass,
        Fail,
        Fail,
        Fail,
        LoseResponse,
        Hold,
        HoldResponse,
    ];
    let mut c = choices(!seed);
    let count = if seed.is_multiple_of(2) { 0 } else { 8 };
    (0..count).map(|_| c.one_of(&kinds)).collect()
}

pub(crate) fn plan(seed: u64) -> Plan {
    let mut c = choices(seed);
    c.setup = Setup {
        brokers: c.one_of(&[1, 1, 3, 3, 3, 3, 3, 3, 3, 5]),
        worker_threads: c.one_of(&[1, 1, 2]),
        segment_bytes: c.one_of(&[4_096, 16_384, 16_384, 32_768, 1 << 20, 64 << 20]),
        is_encrypted: c.rng.random_ratio(1, 4),
        is_balanced: c.rng.random(),
        votes_early: !seed.is_multiple_of(8),
        // The others copy small queues whole, as real clusters do.
        has_small_parts: !seed.is_multiple_of(5),
        setbacks: setbacks(seed),
        splits_packets: c.rng.random_ratio(1, 4),
        has_concurrent_clients: c.rng.random_ratio(1, 8),
        ..c.setup
    };

    let uses = enable_some(&mut c, USES);
    c.uses.extend(uses.iter().map(|feature| feature.phrases));
    let changes = enable_some(&mut c, CHANGES);
    let fault_count = c.rng.random_range(0..=3);
    let faults = [SUDDEN_FAULTS, PARTIAL_FAULTS].concat();
    c.faults = faults.sample(&mut c.rng, fault_count).copied().collect();
    if fault_count > 0 {
        c.disruptions.push(Choices::disturb);
    }

    // The concurrent clients have no token.
    c.setup.has_concurrent_clients &= !c.setup.is_authenticated;
    if c.setup.has_standby {
        c.setup.forces_promotion = seed.is_multiple_of(3);
        // With short-lived tombstones, a warning excuses any key that the mirror keeps.
        c.setup.tombstone_ms.take_if(|_| seed.is_multiple_of(2));
    }

    let burdens = burdens(&c.setup);
    let mut operations = std::mem::take(&mut c.opening);
    // Most operations act on the same state, so that they interact.
    let topics = c.one_of(&[[0, 0, 0], [0, 0, 1]]);
    while operations.len() < OPERATIONS_MIN / burdens.max(1) {
        (c.topic, c.queue) = (c.one_of(&topics), c.one_of(&[0, 0, 1]));
        if c.rng.random_ratio(1, 3) {
            let feature = c.one_of(&changes);
            operations.extend(c.one_of(feature.phrases)(&mut c));
        } else {
            operations.extend(c.client_phrase());
        }
    }

    // Keep the last costly operations, which meet the most state.
    let mut total: usize = operations.iter().map(|it| cost(&it.action, burdens)).sum();
    operations.retain(|it| {
        let excess = if total > COST_MAX {
            cost(&it.action, burdens)
        } else {
            0
        };
        total -= excess;
        excess == 0
    });

    for _ in 0..2 * fault_count {
        let at = c.rng.random_range(0..operations.len());
        c.topic = operations[at].topic;
        operations.insert(at, c.disturb());
    }
    Plan {
        setup: c.setup,
        operations,
    }
}

/// Returns plans that together send every kind of request. None restarts a broker, because its
/// metrics show what it has served.
pub(crate) fn tours() -> Vec<Plan> {
    let tours: [&[Feature]; 4] = [
        &[
            GROUPS,
            TRANSACTIONS,
            DELAYS,
            DEDUPLICATION,
            BACKUPS,
            RETENTION,
            TOPICS,
        ],
        &[SHARE_GROUPS, QUEUES, DEAD_LETTERS, GRANTS, MIRRORING, SQS],
        &[RECORDS, REPLICAS, DRAINS, VALUES],
        // Its only broker is never killed.
        &[RECORDS, PREVIEWS],
    ];
    let tour = |features: &[Feature]| {
        let mut c = choices(0);
        c.setup.brokers = 1;
        features.iter().for_each(|it| (it.enable)(&mut c));
        c.disruptions = vec![Choices::read];

        // Several rounds reach each protocol and variant.
        let phrases = features.iter().flat_map(|it| it.phrases.repeat(6));
        let operations = phrases.flat_map(|phrase| phrase(&mut c)).collect();
        Plan {
            setup: c.setup,
            operations,
        }
    };
    tours.map(tour).into()
}

/// Counts the settings that each about double the real time of a virtual second.
fn burdens(setup: &Setup) -> usize {
    usize::from(setup.brokers > 3)
        + usize::from(setup.has_standby)
        + usize::from(setup.has_concurrent_clients)
}

/// Returns roughly how much real time an action takes. A plan's cheap actions take 3 together.
fn cost(action: &Action, burdens: usize) -> usize {
    let is_large = |sample: &Sample| {
        matches!(
            sample.1,
            Payload::ManyZeros | Payload::MaximumSize | Payload::Huge
        )
    };
    match action {
        Action::Publish { samples, .. } if samples.iter().any(is_large) => 4,
        Action::Endure { .. } => 3,
        // The new volume may wait half a minute for its vote.
        Action::ReplaceVolume if burdens > 0 => 4,
        Action::ReplaceVolume => 1,
        Action::LoseEnd { .. } | Action::InterruptMirror { .. } => 2,
        Action::InterruptRestore { .. } | Action::StopAll { .. } => 1,
        _ => 0,
    }
}

fn choices(seed: u64) -> Choices {
    Choices {
        rng: StdRng::seed_from_u64(seed),
        setup: Setup {
            seed,
            ..Setup::default()
        },
        faults: Vec::new(),
        disruptions: Vec::new(),
        uses: vec![RECORDS.phrases],
        opening: Vec::new(),
        keys: 12,
        topic: 0,
        queue: 0,
    }
}

fn enable_some(c: &mut Choices, all: &'static [Feature]) -> Vec<&'static Feature> {
    let count = c.rng.random_range(1..=3);
    let chosen = all.sample_weighted(&mut c.rng, count, |feature| feature.weight);
    let chosen: Vec<_> = chosen.expect("the weights are positive").collect();
    chosen.iter().for_each(|feature| (feature.enable)(c));
    chosen
}
