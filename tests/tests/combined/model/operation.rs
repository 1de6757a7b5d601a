//! The operations of the model test, and the generation of a sequence of operations from a seed.
//!
//! Every operation is valid in every state, though it may do nothing. Any operations can therefore
//! be removed from a failing sequence to shorten it.

use super::record::{Headers, Key, Payload, Sample};
use pubsub_tests::kafka::transactions::Version;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

const OPERATIONS_MIN: usize = 70;
const QUOTA_CHECKS: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Kafka,
}

/// What a worker reports about a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Done,
    Retry,
    Dead,
    Back,
    Snooze,
}

/// The protocol by which a Kafka consumer joins its group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// The classic protocol with a standard assignor.
    BrokerAssigned,
    /// The classic protocol with a custom assignor.
    ClientAssigned,
    /// The consumer protocol (KIP-848).
    Subscriber,
}

/// How a transaction ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ending {
    Commit,
    Abort,
    /// Another producer takes over the transactional id of the transaction's producer.
    Replace,
}

/// An action on topic 0 or 1, sent to broker `via`.
#[derive(Clone, Debug)]
pub(super) struct Operation {
    pub(super) topic: usize,
    pub(super) via: u32,
    pub(super) action: Action,
}

/// One step of a sequence.
///
/// A `queue` field selects one of the topic's two work queue groups. A `pick` field selects an
/// item, such as a record or a partition. It is used as an index into the items that exist when the
/// step runs, modulo their count.
#[derive(Clone, Debug)]
pub(super) enum Action {
    Publish {
        protocol: Protocol,
        samples: Vec<Sample>,
        pick: usize,
    },
    /// Publishes a delayed record, and does not wait for its delivery. A later step can then
    /// restart a broker, restore a backup or recreate the topic before the record is due.
    Delay {
        sample: Sample,
        delay_ms: u64,
        pick: usize,
    },
    /// Publishes a record with a new idempotency key. If `is_delayed` is set, the delay is so long
    /// that the record stays pending for the rest of the run.
    PublishKeyed {
        sample: Sample,
        is_delayed: bool,
        pick: usize,
    },
    RepeatKeyed,
    CancelDelayed,
    LookUp,
    Pause {
        queue: usize,
    },
    Redrive {
        queue: usize,
    },
    /// Writes records, and possibly a consumer offset, in the open transaction. If no transaction
    /// is open, begins one with `version` of Kafka's transaction protocol.
    Transact {
        version: Version,
        samples: Vec<Sample>,
        pick: usize,
    },
    EndTransaction(Ending),
    Read {
        protocol: Protocol,
        pick: usize,
    },
    Commit {
        protocol: Protocol,
        pick: usize,
    },
    Poll,
    /// Reads and streams the topic with filters, and with a token for an end user.
    ReadFiltered,
    /// Continues the polls and streams of a pattern that matches both topics.
    FollowSelector,
    /// Takes jobs from a selector that matches both topics.
    TakeSelected {
        queue: usize,
        priority: bool,
    },
    /// Joins the consumer group, commits and leaves.
    Join {
        membership: Membership,
        pick: usize,
    },
    DeleteOffset {
        pick: usize,
    },
    DeleteGroup,
    Take {
        queue: usize,
        max_records: u32,
    },
    Ack {
        queue: usize,
        verdict: Verdict,
        pick: usize,
    },
    /// Takes jobs of the first partition as a Kafka share consumer, and gives all the same verdict.
    Share {
        queue: usize,
        verdict: Verdict,
    },
    /// Acknowledges jobs with expired receipts. A receipt expires when its job is redelivered, the
    /// queue is reset, or the topic is recreated or restored.
    AckExpired {
        queue: usize,
    },
    /// Looks up every record of the topic as a job of the queue.
    FindJobs {
        queue: usize,
    },
    /// Cancels one unfinished job.
    Cancel {
        queue: usize,
        pick: usize,
    },
    /// Discards all of the queue's dead letters.
    Discard {
        queue: usize,
    },
    /// Gives the queue jitter, and a rate limit that is too high to delay the run.
    Pace {
        queue: usize,
    },
    Reset {
        queue: usize,
        to_latest: bool,
    },
    /// Publishes a copy of the newest dead letter, including its headers, to topic `to`. If the
    /// dead letter originally came from topic `to`, the copy acts as a redrive.
    Republish {
        protocol: Protocol,
        to: usize,
    },
    Lag,
    /// Sets or resets the topic's maximum record size and its `segment.ms` setting, with
    /// IncrementalAlterConfigs or AlterConfigs.
    Configure {
        incremental: bool,
        allows_huge: bool,
        pick: usize,
    },
    /// Enables compaction. If a transaction protocol version is given, the step also writes two
    /// newer records for an existing key. One is in a transaction that aborts, and the other is in
    /// a transaction that stays open.
    Compact(Option<Version>),
    Trim,
    /// Makes the queue the topic's only retention group, until its finished records are deleted.
    TrimFinished {
        queue: usize,
    },
    /// Deletes the oldest records of one partition with DeleteRecords, or over HTTP.
    Purge {
        protocol: Protocol,
        pick: usize,
    },
    AddPartition {
        protocol: Protocol,
    },
    Recreate {
        protocol: Protocol,
        partitions: usize,
        murmur2: bool,
    },
    /// Lowers the tenant's partition quota to its current usage, and tries to grow the topic or to
    /// create another one.
    ExceedQuota {
        protocol: Protocol,
        grows: bool,
    },
    Restart {
        kill: bool,
    },
    BackUpAndRestore,
    /// Waits until the standby cluster has caught up, if the run has one.
    AwaitMirror,
}

/// The source of random choices for generating operations. It also holds the topic and the queue
/// that the current run of related operations (a `Phrase`) acts on.
struct Choices {
    rng: StdRng,
    topic: usize,
    queue: usize,
}

/// Generates a short run of related operations. Independent random steps would rarely reach the
/// states in which features interact.
type Phrase = fn(&mut Choices) -> Vec<Operation>;

/// The generators of related operations, each with a weight that sets how often it is chosen.
const PHRASES: &[(u32, Phrase)] = &[
    (16, |c| vec![c.publish()]),
    (6, |c| vec![c.read()]),
    (6, |c| vec![c.commit()]),
    (4, |c| vec![c.on(Action::Poll)]),
    (6, |c| vec![c.on(Action::Lag)]),
    (8, |c| vec![c.take()]),
    (10, |c| vec![c.take(), c.any_ack(), c.any_ack()]),
    (3, |c| {
        vec![
            c.take(),
            c.ack(Verdict::Retry),
            c.take(),
            c.ack(Verdict::Retry),
        ]
    }),
    (8, |c| {
        vec![c.publish(), c.take(), c.ack(Verdict::Dead), c.republish()]
    }),
    (2, |c| vec![c.republish()]),
    (5, |c| {
        vec![
            c.publish(),
            c.take(),
            c.ack(Verdict::Dead),
            c.redrive(),
            c.take(),
        ]
    }),
    (3, |c| {
        vec![
            c.publish(),
            c.take(),
            c.ack(Verdict::Dead),
            c.redrive(),
            c.disruption(),
            c.redrive(),
        ]
    }),
    (3, |c| {
        vec![
            c.publish_keyed(),
            c.publish_keyed(),
            c.disruption(),
            c.on(Action::RepeatKeyed),
        ]
    }),
    (3, |c| vec![c.publish_keyed()]),
    (3, |c| {
        vec![c.on(Action::RepeatKeyed), c.on(Action::CancelDelayed)]
    }),
    (2, |c| vec![c.publish(), c.on(Action::LookUp)]),
    (2, |c| {
        vec![
            c.publish(),
            c.with(|c| Action::Pause { queue: c.queue }),
            c.take(),
        ]
    }),
    (3, |c| vec![c.take(), c.reset(), c.take(), c.ack_expired()]),
    (2, |c| {
        vec![
            c.take(),
            c.recreate(),
            c.publish(),
            c.take(),
            c.ack_expired(),
        ]
    }),
    (2, |c| vec![c.ack_expired()]),
    (2, |c| vec![c.delay(20)]),
    (2, |c| vec![c.delay(1_000), c.disruption()]),
    (4, |c| vec![c.disruption()]),
    (1, |c| {
        vec![c.on(Action::Compact(None)), c.on(Action::LookUp)]
    }),
    (1, |c| {
        vec![
            c.with(|c| Action::Compact(Some(c.version()))),
            c.on(Action::LookUp),
            c.end(),
        ]
    }),
    (6, |c| {
        vec![c.transact(), c.transact(), c.end(), c.read(), c.take()]
    }),
    (4, |c| {
        vec![
            c.transact(),
            c.publish(),
            c.take(),
            c.on(Action::Poll),
            c.on(Action::Lag),
            c.end(),
        ]
    }),
    (3, |c| vec![c.transact(), c.disruption(), c.read(), c.end()]),
    (2, |c| {
        vec![c.transact(), c.end(), c.publish(), c.disruption()]
    }),
    (3, |c| vec![c.transact()]),
    (1, |c| vec![c.on(Action::Trim)]),
    (2, |c| vec![c.take(), c.purge(), c.take()]),
    (2, |c| vec![c.publish(), c.purge(), c.disruption()]),
    (3, |c| {
        vec![c.with(|c| Action::AddPartition {
            protocol: c.protocol(),
        })]
    }),
    (5, |c| vec![c.publish(), c.join(), c.on(Action::Lag)]),
    (2, |c| vec![c.join(), c.disruption(), c.on(Action::Lag)]),
    (2, |c| {
        vec![
            c.commit(),
            c.with(|c| Action::DeleteOffset { pick: c.pick() }),
            c.on(Action::Poll),
        ]
    }),
    (1, |c| {
        vec![c.commit(), c.on(Action::DeleteGroup), c.on(Action::Lag)]
    }),
    (2, |c| vec![c.configure(false)]),
    (1, |c| vec![c.publish_huge()]),
    (2, |c| {
        vec![c.configure(true), c.publish_huge(), c.take(), c.any_ack()]
    }),
];

pub(super) fn sequence(seed: u64) -> Vec<Operation> {
    let mut choices = Choices {
        rng: StdRng::seed_from_u64(seed),
        topic: 0,
        queue: 0,
    };
    let mut operations = Vec::new();
    while operations.len() < OPERATIONS_MIN {
        // Choose topic 0 and queue 0 twice as often as the others, so that more operations act on
        // the same state and interact.
        (choices.topic, choices.queue) = (choices.one_of(&[0, 0, 1]), choices.one_of(&[0, 0, 1]));
        let (_, phrase) = PHRASES
            .choose_weighted(&mut choices.rng, |(weight, _)| *weight)
            .unwrap();
        operations.extend(phrase(&mut choices));
    }
    // Quota checks change no state, so they can be inserted anywhere, even in the middle of a run
    // of related operations.
    for _ in 0..QUOTA_CHECKS {
        let check = choices.with(|c| Action::ExceedQuota {
            protocol: c.protocol(),
            grows: c.rng.random(),
        });
        operations.insert(choices.rng.random_range(0..=operations.len()), check);
    }
    operations
}

impl Choices {
    fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(&mut self.rng).unwrap()
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..60)
    }

    fn protocol(&mut self) -> Protocol {
        self.one_of(&[Protocol::Http, Protocol::Kafka])
    }

    fn on(&mut self, action: Action) -> Operation {
        Operation {
            topic: self.topic,
            via: self.rng.random_range(1..=3),
            action,
        }
    }

    fn with(&mut self, action: impl FnOnce(&mut Self) -> Action) -> Operation {
        let action = action(self);
        self.on(action)
    }

    fn sample(&mut self) -> Sample {
        Sample(
            self.one_of(Key::ALL),
            self.one_of(Payload::SMALL),
            self.one_of(Headers::ALL),
        )
    }

    fn publish(&mut self) -> Operation {
        let samples = if self.rng.random_ratio(1, 25) {
            vec![Sample(
                Key::None,
                self.one_of(Payload::LARGE),
                Headers::None,
            )]
        } else {
            (0..self.rng.random_range(1..=3))
                .map(|_| self.sample())
                .collect()
        };
        self.with(|c| Action::Publish {
            protocol: c.protocol(),
            samples,
            pick: c.pick(),
        })
    }

    fn publish_huge(&mut self) -> Operation {
        let samples = vec![Sample(Key::None, Payload::Huge, Headers::None)];
        self.with(|c| Action::Publish {
            protocol: c.protocol(),
            samples,
            pick: c.pick(),
        })
    }

    fn publish_keyed(&mut self) -> Operation {
        self.with(|c| Action::PublishKeyed {
            sample: c.sample(),
            is_delayed: c.rng.random(),
            pick: c.pick(),
        })
    }

    fn redrive(&mut self) -> Operation {
        self.on(Action::Redrive { queue: self.queue })
    }

    fn version(&mut self) -> Version {
        self.one_of(&[Version::One, Version::Two])
    }

    fn transact(&mut self) -> Operation {
        let samples = (0..self.rng.random_range(1..=3))
            .map(|_| self.sample())
            .collect();
        self.with(|c| Action::Transact {
            version: c.version(),
            samples,
            pick: c.pick(),
        })
    }

    fn end(&mut self) -> Operation {
        self.with(|c| {
            Action::EndTransaction(c.one_of(&[
                Ending::Commit,
                Ending::Commit,
                Ending::Abort,
                Ending::Replace,
            ]))
        })
    }

    fn read(&mut self) -> Operation {
        self.with(|c| Action::Read {
            protocol: c.protocol(),
            pick: c.pick(),
        })
    }

    fn commit(&mut self) -> Operation {
        self.with(|c| Action::Commit {
            protocol: c.protocol(),
            pick: c.pick(),
        })
    }

    fn join(&mut self) -> Operation {
        let all = [
            Membership::BrokerAssigned,
            Membership::ClientAssigned,
            Membership::Subscriber,
        ];
        self.with(|c| Action::Join {
            membership: c.one_of(&all),
            pick: c.pick(),
        })
    }

    fn configure(&mut self, allows_huge: bool) -> Operation {
        self.with(|c| Action::Configure {
            incremental: c.rng.random(),
            allows_huge,
            pick: c.pick(),
        })
    }

    fn delay(&mut self, delay_ms: u64) -> Operation {
        self.with(|c| Action::Delay {
            sample: c.sample(),
            delay_ms,
            pick: c.pick(),
        })
    }

    fn take(&mut self) -> Operation {
        self.with(|c| Action::Take {
            queue: c.queue,
            max_records: c.one_of(&[1, 3, 10]),
        })
    }

    fn ack(&mut self, verdict: Verdict) -> Operation {
        self.with(|c| Action::Ack {
            queue: c.queue,
            verdict,
            pick: c.pick(),
        })
    }

    fn any_ack(&mut self) -> Operation {
        let verdict = self.one_of(&[
            Verdict::Done,
            Verdict::Done,
            Verdict::Retry,
            Verdict::Dead,
            Verdict::Back,
        ]);
        self.ack(verdict)
    }

    fn ack_expired(&mut self) -> Operation {
        self.on(Action::AckExpired { queue: self.queue })
    }

    fn reset(&mut self) -> Operation {
        self.with(|c| Action::Reset {
            queue: c.queue,
            to_latest: c.rng.random_ratio(1, 4),
        })
    }

    fn republish(&mut self) -> Operation {
        self.with(|c| Action::Republish {
            protocol: c.protocol(),
            to: c.one_of(&[0, 1]),
        })
    }

    fn purge(&mut self) -> Operation {
        self.with(|c| Action::Purge {
            protocol: c.protocol(),
            pick: c.pick(),
        })
    }

    fn recreate(&mut self) -> Operation {
        self.with(|c| Action::Recreate {
            protocol: c.protocol(),
            partitions: c.one_of(&[1, 2]),
            murmur2: c.rng.random(),
        })
    }

    fn disruption(&mut self) -> Operation {
        match self.rng.random_range(0..6) {
            0 => self.recreate(),
            1 | 2 => self.with(|c| Action::Restart {
                kill: c.rng.random(),
            }),
            _ => self.on(Action::BackUpAndRestore),
        }
    }
}
