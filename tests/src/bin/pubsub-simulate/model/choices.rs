//! The random choices from which the workload's phrases are built.

use super::faults::Fault;
use super::interruptions::SCATTERED_JOBS;
use super::operation::{
    Action, Ending, Meanwhile, Membership, Moment, Operation, Proposed, Protocol, Verdict, Victim,
};
use super::plan::Setup;
use super::record::{Headers, Key, Payload, Sample};
use super::run::TOPICS;
use pubsub_tests::kafka::transactions::Version;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

/// Chooses one kind of operation or fault, with random details.
pub(super) type Choose<T> = fn(&mut Choices) -> T;

/// Generates a short run of related operations. Independent random steps would rarely reach the
/// states in which features interact.
pub(super) type Phrase = Choose<Vec<Operation>>;

pub(super) struct Choices {
    pub(super) rng: StdRng,
    pub(super) setup: Setup,
    /// The faults that this plan uses.
    pub(super) faults: Vec<Choose<Fault>>,
    /// The operations that this plan puts into the middle of other features' phrases.
    pub(super) disruptions: Vec<Choose<Operation>>,
    /// The phrases of each feature that this plan's clients use.
    pub(super) uses: Vec<&'static [Phrase]>,
    /// The operations with which the plan begins.
    pub(super) opening: Vec<Operation>,
    /// How many keys the operations on a compacted topic choose from.
    pub(super) keys: u8,
    /// The topic and the queue that the current phrase acts on.
    pub(super) topic: usize,
    pub(super) queue: usize,
}

impl Choices {
    pub(super) fn one_of<T: Copy>(&mut self, all: &[T]) -> T {
        *all.choose(&mut self.rng).unwrap()
    }

    pub(super) fn pick(&mut self) -> usize {
        self.rng.random_range(0..60)
    }

    pub(super) fn protocol(&mut self) -> Protocol {
        self.one_of(&[Protocol::Http, Protocol::Kafka])
    }

    pub(super) fn on(&mut self, action: Action) -> Operation {
        Operation {
            topic: self.topic,
            via: self.rng.random_range(1..=self.setup.brokers),
            action,
        }
    }

    pub(super) fn with(&mut self, action: impl FnOnce(&mut Self) -> Action) -> Operation {
        let action = action(self);
        self.on(action)
    }

    pub(super) fn sample(&mut self) -> Sample {
        Sample(
            self.one_of(Key::ALL),
            self.one_of(Payload::SMALL),
            self.one_of(Headers::ALL),
        )
    }

    pub(super) fn publish(&mut self) -> Operation {
        let samples = (0..self.rng.random_range(1..=3))
            .map(|_| self.sample())
            .collect();
        self.publish_all(samples)
    }

    pub(super) fn publish_all(&mut self, samples: Vec<Sample>) -> Operation {
        self.with(|c| Action::Publish {
            protocol: c.protocol(),
            samples,
            pick: c.pick(),
        })
    }

    pub(super) fn publish_one_of(&mut self, payloads: &[Payload]) -> Operation {
        let sample = Sample(Key::None, self.one_of(payloads), Headers::None);
        self.publish_all(vec![sample])
    }

    pub(super) fn set_all_keys(&mut self) -> Operation {
        let sample = |key| Sample(Key::Numbered(key), Payload::Text, Headers::None);
        self.publish_all((0..self.keys).map(sample).collect())
    }

    pub(super) fn change_keys(&mut self) -> Operation {
        let samples = self.key_changes();
        self.publish_all(samples)
    }

    /// Sets one key so often that its log is likely to need compaction.
    pub(super) fn rewrite_key(&mut self) -> Operation {
        let key = Key::Numbered(self.rng.random_range(0..self.keys));
        let count = self.rng.random_range(10..40);
        self.publish_all(vec![Sample(key, Payload::Text, Headers::None); count])
    }

    /// Returns records that set or delete a few of the numbered keys.
    pub(super) fn key_changes(&mut self) -> Vec<Sample> {
        let mut samples = Vec::new();
        for _ in 0..self.rng.random_range(1..=2) {
            let key = Key::Numbered(self.rng.random_range(0..self.keys));
            let payload = self.one_of(&[Payload::Kilobytes, Payload::Null]);
            samples.push(Sample(key, payload, Headers::None));
        }
        samples
    }

    pub(super) fn publish_keyed(&mut self) -> Operation {
        self.with(|c| Action::PublishKeyed {
            sample: c.sample(),
            is_delayed: c.rng.random(),
            pick: c.pick(),
        })
    }

    pub(super) fn redrive(&mut self) -> Operation {
        self.on(Action::Redrive { queue: self.queue })
    }

    pub(super) fn version(&mut self) -> Version {
        self.one_of(&[Version::One, Version::Two])
    }

    pub(super) fn transact(&mut self) -> Operation {
        let samples = (0..self.rng.random_range(1..=3))
            .map(|_| self.sample())
            .collect();
        self.transact_all(samples)
    }

    pub(super) fn transact_all(&mut self, samples: Vec<Sample>) -> Operation {
        self.with(|c| Action::Transact {
            version: c.version(),
            samples,
            pick: c.pick(),
        })
    }

    pub(super) fn end(&mut self) -> Operation {
        self.with(|c| {
            Action::EndTransaction(c.one_of(&[
                Ending::Commit,
                Ending::Commit,
                Ending::Abort,
                Ending::Replace,
                Ending::Evict,
            ]))
        })
    }

    pub(super) fn read(&mut self) -> Operation {
        self.with(|c| Action::Read {
            protocol: c.protocol(),
            pick: c.pick(),
        })
    }

    pub(super) fn commit(&mut self) -> Operation {
        self.with(|c| Action::Commit {
            protocol: c.protocol(),
            pick: c.pick(),
        })
    }

    pub(super) fn join(&mut self) -> Operation {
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

    pub(super) fn configure(&mut self, allows_huge: bool) -> Operation {
        self.with(|c| Action::Configure {
            incremental: c.rng.random(),
            allows_huge,
            pick: c.pick(),
        })
    }

    pub(super) fn delay(&mut self, delay_ms: u64) -> Operation {
        self.with(|c| Action::Delay {
            sample: c.sample(),
            delay_ms,
            pick: c.pick(),
        })
    }

    pub(super) fn take(&mut self) -> Operation {
        self.with(|c| Action::Take {
            queue: c.queue,
            max_records: c.one_of(&[1, 3, 10]),
        })
    }

    pub(super) fn ack(&mut self, verdict: Verdict) -> Operation {
        self.with(|c| Action::Ack {
            queue: c.queue,
            verdict,
            pick: c.pick(),
        })
    }

    pub(super) fn any_ack(&mut self) -> Operation {
        let verdict = self.one_of(&[
            Verdict::Done,
            Verdict::Done,
            Verdict::Retry,
            Verdict::Dead,
            Verdict::Back,
            Verdict::Snooze,
        ]);
        self.ack(verdict)
    }

    pub(super) fn ack_expired(&mut self) -> Operation {
        self.on(Action::AckExpired { queue: self.queue })
    }

    pub(super) fn reset(&mut self) -> Operation {
        self.with(|c| Action::Reset {
            queue: c.queue,
            to_latest: c.rng.random_ratio(1, 4),
        })
    }

    pub(super) fn republish(&mut self) -> Operation {
        self.with(|c| Action::Republish {
            protocol: c.protocol(),
            to: c.one_of(&[0, 1]),
        })
    }

    /// Writes the newest dead letter again, as a broker does if it gets no response.
    pub(super) fn repeat_dead_letter(&mut self) -> Operation {
        self.on(Action::Republish {
            protocol: Protocol::Http,
            to: self.topic + TOPICS,
        })
    }

    pub(super) fn purge(&mut self) -> Operation {
        self.with(|c| Action::Purge {
            protocol: c.protocol(),
            pick: c.pick(),
        })
    }

    pub(super) fn previewed(&mut self, proposed: Choose<Proposed>) -> Operation {
        self.with(|c| Action::Previewed {
            queue: c.queue,
            proposed: proposed(c),
            meanwhile: Meanwhile {
                samples: vec![c.sample(), c.sample()],
                kills: c.setup.brokers > 1 && c.rng.random_ratio(1, 3),
            },
        })
    }

    pub(super) fn recreate(&mut self) -> Operation {
        self.with(|c| Action::Recreate {
            protocol: c.protocol(),
            partitions: c.one_of(&[1, 2]),
            murmur2: c.rng.random(),
        })
    }

    pub(super) fn share(&mut self) -> Operation {
        self.with(|c| Action::Share {
            queue: c.queue,
            verdict: c.one_of(&[Verdict::Done, Verdict::Retry, Verdict::Dead]),
        })
    }

    pub(super) fn wait(&mut self) -> Operation {
        self.with(|c| Action::Wait {
            ms: c.rng.random_range(200..2_500),
        })
    }

    pub(super) fn restart(&mut self) -> Operation {
        self.with(|c| Action::Restart {
            kill: c.rng.random(),
        })
    }

    pub(super) fn elect(&mut self) -> Operation {
        self.on(Action::Elect(Protocol::Http))
    }

    pub(super) fn set_replication_factor(&mut self) -> Operation {
        self.with(|c| Action::SetReplicationFactor(c.rng.random_range(2..=c.setup.brokers.max(3))))
    }

    pub(super) fn interrupt_restore(&mut self) -> Operation {
        self.with(|c| Action::InterruptRestore {
            queue: c.queue,
            moment: c.moment(),
        })
    }

    pub(super) fn interrupt_mirror(&mut self) -> Operation {
        self.with(|c| Action::InterruptMirror {
            queue: c.queue,
            moment: c.moment(),
            kills_coordinator: c.rng.random_ratio(1, 3),
        })
    }

    fn moment(&mut self) -> Moment {
        Moment {
            parts: self.rng.random_range(0..=SCATTERED_JOBS),
            ms: self.magnitude(9).into(),
        }
    }

    /// Returns a few phrases of the plan's clients, to run between two steps of a change.
    pub(super) fn meanwhile(&mut self) -> Vec<Operation> {
        let mut operations = Vec::new();
        for _ in 0..self.rng.random_range(0..=3) {
            operations.extend(self.client_phrase());
        }
        operations
    }

    pub(super) fn client_phrase(&mut self) -> Vec<Operation> {
        let phrases = *self.uses.choose(&mut self.rng).unwrap();
        self.one_of(phrases)(self)
    }

    /// Makes the cluster one in which replicas are copied, usually in several steps.
    pub(super) fn allow_copies(&mut self) {
        self.setup.brokers = self.setup.brokers.max(3);
        if self.rng.random_ratio(3, 4) {
            self.setup.segment_bytes = self.setup.segment_bytes.min(8_192);
        }
    }

    /// Disrupts the copy that the previous operation has started, and checks its result.
    pub(super) fn during_copy(&mut self) -> Vec<Operation> {
        let disruption = self.one_of(&[Self::disruption, Self::elect]);
        vec![disruption(self), self.on(Action::ReadReplicas)]
    }

    /// Returns a number below `2^bits`, for which every order of magnitude is equally likely.
    pub(super) fn magnitude(&mut self, bits: u32) -> u32 {
        let bits = self.rng.random_range(0..=bits);
        self.rng.random_range((1 << bits) / 2..1 << bits)
    }

    pub(super) fn fault(&mut self) -> Fault {
        let choose = self.faults.choose(&mut self.rng).copied();
        choose.map_or(Fault::Kill, |choose| choose(self))
    }

    /// An operation takes a few milliseconds, so the fault begins within the next few.
    pub(super) fn disturb(&mut self) -> Operation {
        self.with(|c| Action::Disturb {
            fault: c.fault(),
            victim: c.one_of(&[Victim::Via, Victim::Leader, Victim::Leader, Victim::Standby]),
            after_ms: c.magnitude(6).into(),
            lasts_ms: c.one_of(&[10, 500, 2_000, 4_000, 8_000]),
        })
    }

    pub(super) fn disruption(&mut self) -> Operation {
        let choose = self.disruptions.choose(&mut self.rng).copied();
        choose.unwrap_or(Self::wait)(self)
    }
}
