//! Work queue tests. The randomized tests run workers that acknowledge jobs, fail them, time out
//! and disappear, all on one partition. Meanwhile, coordinators are replaced and appends have
//! unknown outcomes. Other tests check individual rules.

mod control;

use super::*;
use crate::group::work::{
    Condition, DeadLetter, DeadLetterOutcome, Found, Peek, Receipt, Settings, SettingsChange, Take,
    Verdicts, WaitingFor, WorkRequest, Worked,
};
use crate::ids::TopicPartition;
use crate::rules::{Rules, Weakening};

/// A description of a failed check.
type Broken = String;

/// A simulated work queue. It consists of one partition with keyed records, the coordinator and its
/// log, and the state of the workers.
struct Shop {
    rng: Rng,
    rules: Rules,
    now: Mono,
    groups: Groups,
    log: Vec<(Record, Mono)>,
    /// The index of the first record in `log` that has not been trimmed.
    start: usize,
    keys: Vec<Option<u64>>,
    /// The number of partitions. The checks in [`Shop::take`] assume that there is only one.
    partitions: u32,
    /// How many of them have records.
    filled_partitions: u32,
    /// Whether peeks return timestamps. Without them, no scan is awaited.
    has_times: bool,
    /// The key of every record in the second partition, instead of `keys`.
    second_key: Option<u64>,
    /// The jobs that the workers believe they hold.
    held: Vec<(Receipt, u32)>,
    finished: BTreeSet<u64>,
    /// Jobs that a worker acknowledged without getting a response.
    perhaps: BTreeSet<u64>,
    dead: BTreeMap<u64, (u32, String)>,
    /// For each key, the offsets in the order in which they finished.
    ended: BTreeMap<u64, Vec<u64>>,
    /// Whether fault injection is turned off.
    calm: bool,
    /// Whether the broker lends memory to the coordinator.
    has_memory: bool,
    /// The number of records that peeks have returned.
    scanned: usize,
    settings: Settings,
    next: u64,
    /// The coordinator's most recent request to read the partition (a peek), if that request is
    /// waiting for a new record.
    waiting: Option<Peek>,
    replies: BTreeMap<Ticket, Result<GroupReply, GroupError>>,
}

impl Shop {
    fn new(seed: u64, keys: Vec<Option<u64>>, weakened: &[Weakening]) -> Self {
        let mut shop = Self {
            rng: Rng(seed),
            rules: Rules::all_but(weakened),
            now: 0,
            groups: Groups::new(),
            log: vec![],
            start: 0,
            keys,
            partitions: 1,
            filled_partitions: 2,
            has_times: false,
            second_key: None,
            held: vec![],
            finished: BTreeSet::new(),
            perhaps: BTreeSet::new(),
            dead: BTreeMap::new(),
            ended: BTreeMap::new(),
            calm: true,
            has_memory: false,
            scanned: 0,
            settings: Settings::default(),
            next: 0,
            waiting: None,
            replies: BTreeMap::new(),
        };
        shop.restart();
        shop
    }

    /// Replaces the coordinator with a new one that replays the log.
    fn restart(&mut self) {
        self.groups = Groups::with(1_000, self.rules);
        for ((key, value), written) in &self.log[self.start..] {
            self.groups
                .replay(key, value.as_deref(), self.now - written);
        }
        self.groups.begin(self.now);
        if self.has_memory {
            Groups::share_memory(&mut [&mut self.groups]);
        }
    }

    fn step(&mut self, input: Input) {
        let mut inputs = vec![input];
        while !inputs.is_empty() {
            for action in self.groups.step(self.now, inputs.remove(0)) {
                match action {
                    Action::Append { records, snapshot } => {
                        let unknown = !self.calm && self.rng.chance(8);
                        let kept = !unknown || self.rng.chance(50);
                        let at = (kept && !snapshot.is_empty())
                            .then_some(self.log.len() + records.len());
                        if kept {
                            let now = self.now;
                            self.log.extend(
                                records
                                    .into_iter()
                                    .chain(snapshot)
                                    .map(|record| (record, now)),
                            );
                        }
                        let snapshot_at =
                            at.filter(|_| !unknown).map(|at| u64::try_from(at).unwrap());
                        inputs.push(Input::Settled {
                            sure: !unknown,
                            snapshot_at,
                        });
                    }
                    Action::Trim { to } => self.start = usize::try_from(to).unwrap(),
                    Action::Confirm => inputs.push(Input::Settled {
                        sure: true,
                        snapshot_at: None,
                    }),
                    Action::Reply { ticket, result } => drop(self.replies.insert(ticket, result)),
                    Action::Peek(peek) => {
                        let found = (self.calm || !self.rng.chance(10)).then(|| self.peek(&peek));
                        self.scanned += found.as_ref().map_or(0, |it| it.records.len());
                        // If the read would have to wait for new records, keep it in `waiting` so
                        // that it can be completed later. Otherwise complete it immediately.
                        if found
                            .as_ref()
                            .is_none_or(|found| peek.wait_ms == 0 || found.next > peek.from)
                        {
                            inputs.push(Input::Peeked { peek, found });
                        } else {
                            self.waiting = Some(peek);
                        }
                    }
                    Action::WriteDeadLetter(dead_letter) => {
                        let fails = !self.calm && self.rng.chance(30);
                        let outcome = if fails {
                            DeadLetterOutcome::Later
                        } else {
                            DeadLetterOutcome::Done
                        };
                        if !fails {
                            let DeadLetter {
                                offset,
                                attempts,
                                reason,
                                ..
                            } = &dead_letter;
                            self.dead.insert(*offset, (*attempts, reason.clone()));
                            self.end_of(*offset);
                        }
                        inputs.push(Input::DeadLetterWritten {
                            dead_letter,
                            outcome,
                        });
                    }
                    Action::Expired(_) | Action::WriteMarkers(_) => {
                        panic!("there is no expiry and no transaction")
                    }
                    Action::Reload => {
                        for action in self.groups.end() {
                            let Action::Reply { ticket, result } = action else {
                                panic!("{action:?}")
                            };
                            self.replies.insert(ticket, result);
                        }
                        self.restart();
                        inputs.clear();
                        break;
                    }
                }
            }
        }
    }

    fn peek(&self, peek: &Peek) -> Found {
        let end = if peek.place.partition < self.filled_partitions {
            u64::try_from(self.keys.len()).unwrap()
        } else {
            0
        };
        let from = peek.from;
        let next = (from + if end > 100 { 2_000 } else { 7 }).min(end);
        let next = next.min(peek.until.unwrap_or(end));
        let own_key = self.second_key.filter(|_| peek.place.partition == 1);
        let key_at = |offset| own_key.or(self.keys[usize::try_from(offset).unwrap()]);
        let records = (from..next)
            .map(|offset| (offset, key_at(offset)))
            .collect();
        Found {
            next,
            more: next < end,
            records,
            times: Vec::from_iter(self.has_times.then_some((from, 1))),
            ..Found::default()
        }
    }

    fn end_of(&mut self, offset: u64) {
        if self.perhaps.contains(&offset) {
            // A worker acknowledged this job earlier but got no response, so the job may have
            // finished at that time. Do not record the job, because its position in the finishing
            // order is unknown.
            return;
        }
        if let Some(key) = self.keys[usize::try_from(offset).unwrap()] {
            let ended = self.ended.entry(key).or_default();
            if !ended.contains(&offset) {
                ended.push(offset);
            }
        }
    }

    fn ask(
        &mut self,
        verdicts: Verdicts,
        take: Option<Take>,
    ) -> Option<Result<Worked, GroupError>> {
        self.next += 1;
        let ticket = Ticket(self.next);
        let request = WorkRequest {
            group: group(),
            topic: TOPIC,
            partitions: self.partitions,
            verdicts,
            take,
        };
        self.step(Input::Request {
            ticket,
            request: GroupRequest::Work(request),
        });
        for _ in 0..300 {
            if let Some(answer) = self.replies.remove(&ticket) {
                return Some(answer.map(|reply| match reply {
                    GroupReply::Worked(worked) => worked,
                    other => panic!("{other:?}"),
                }));
            }
            self.now += 50;
            self.step(Input::Tick);
        }
        None
    }

    fn request(&mut self, request: GroupRequest) -> Result<GroupReply, GroupError> {
        self.step(Input::Request {
            ticket: Ticket(0),
            request,
        });
        self.replies
            .remove(&Ticket(0))
            .unwrap_or(Err(GroupError::Unknown))
    }

    fn configure(&mut self, change: SettingsChange) {
        self.request(GroupRequest::Configure {
            group: group(),
            topic: TOPIC,
            change,
        })
        .unwrap();
    }

    /// Takes jobs, and checks that no other worker holds the same job or another job with the same
    /// key.
    fn take(&mut self, most: u32) -> Result<Worked, Broken> {
        let take = Take {
            records_max: most,
            wait_ms: 0,
            ..Take::default()
        };
        let worked = match self.ask(Verdicts::default(), Some(take)) {
            Some(Ok(worked)) => worked,
            Some(Err(GroupError::Unavailable)) => return Ok(Worked::default()),
            other => return Err(format!("{other:?}")),
        };
        for (receipt, attempt) in &worked.taken {
            if self.finished.contains(&receipt.offset) || self.dead.contains_key(&receipt.offset) {
                return Err(format!(
                    "{} comes again although it has ended",
                    receipt.offset
                ));
            }
            self.held.retain(|(held, _)| held.offset != receipt.offset);
            self.held.push((*receipt, *attempt));
            let key = self.keys[usize::try_from(receipt.offset).unwrap()];
            let earlier = (0..receipt.offset).find(|offset| {
                key.is_some()
                    && self.keys[usize::try_from(*offset).unwrap()] == key
                    && !self.has_ended(*offset)
            });
            if let Some(earlier) = earlier {
                return Err(format!(
                    "{} of a key was handed out before {earlier} ended",
                    receipt.offset
                ));
            }
        }
        Ok(worked)
    }

    fn has_ended(&self, offset: u64) -> bool {
        let known = self.finished.contains(&offset) || self.dead.contains_key(&offset);
        known || self.perhaps.contains(&offset)
    }

    /// Advances time until the workers time out and their jobs can be redelivered.
    fn rest(&mut self) {
        for pause_ms in [self.settings.ack_wait_ms, 2_000] {
            self.now += pause_ms;
            self.step(Input::Tick);
        }
    }

    fn say(&mut self, index: usize) {
        let (receipt, _) = self.held[index];
        let mut verdicts = Verdicts::default();
        let what = self.rng.below(10);
        match what {
            0..6 => verdicts.done.push(receipt),
            6..8 => verdicts.retry.push(receipt),
            8 => verdicts.renew.push(receipt),
            _ => verdicts.dead.push(receipt),
        }
        let answer = self.ask(verdicts, None);
        let Some(Ok(Worked { refused, .. })) = answer else {
            self.perhaps.extend((what < 6).then_some(receipt.offset));
            return;
        };
        if what != 8 {
            self.held.swap_remove(index);
        }
        if refused.is_empty() && what < 6 && !self.dead.contains_key(&receipt.offset) {
            self.finished.insert(receipt.offset);
            self.end_of(receipt.offset);
        }
    }

    /// Changes the work queue's record filter, which makes the coordinator scan the partition
    /// again. The simulated partition ignores the filter, so every record still matches.
    fn change_filter(&mut self) {
        let condition = Condition {
            header: None,
            equals: None,
            prefix: Some(self.next.to_string()),
        };
        let change = SettingsChange {
            filter: Some(vec![condition]),
            ..SettingsChange::default()
        };
        drop(self.request(GroupRequest::Configure {
            group: group(),
            topic: TOPIC,
            change,
        }));
    }

    fn live(&mut self) -> Result<(), Broken> {
        self.calm = false;
        for _ in 0..200 {
            match self.rng.below(12) {
                0..5 => drop(self.take(u32::try_from(1 + self.next % 4).unwrap())?),
                5..10 if !self.held.is_empty() => {
                    let index = usize::try_from(self.rng.next_index(self.held.len())).unwrap();
                    self.say(index);
                }
                10 if self.rng.chance(20) => drop(self.retry_now(None)),
                10 => self.now += self.rng.below(40_000),
                11 if self.rng.chance(30) => self.restart(),
                11 => self.change_filter(),
                _ => {}
            }
        }
        self.finish()
    }

    /// Turns fault injection off, and checks that every job finishes, in order for each key.
    fn finish(&mut self) -> Result<(), Broken> {
        self.calm = true;
        self.held.clear();
        for _ in 0..2_000 {
            if (0..u64::try_from(self.keys.len()).unwrap()).all(|offset| self.has_ended(offset)) {
                let sorted = self.ended.values().all(|ended| ended.is_sorted());
                return if sorted {
                    Ok(())
                } else {
                    Err(format!("keys ended in disorder: {:?}", self.ended))
                };
            }
            let done: Vec<Receipt> = self
                .take(10)?
                .taken
                .iter()
                .map(|(receipt, _)| *receipt)
                .collect();
            for receipt in &done {
                self.finished.insert(receipt.offset);
                self.end_of(receipt.offset);
            }
            if done.is_empty() {
                self.now += 10_000;
            }
            self.ask(
                Verdicts {
                    done,
                    ..Verdicts::default()
                },
                None,
            );
        }
        Err(format!(
            "{} of {} records ended",
            self.finished.len() + self.dead.len(),
            self.keys.len()
        ))
    }
}

impl Rng {
    fn next_index(&mut self, length: usize) -> u64 {
        self.below(u64::try_from(length).unwrap())
    }
}

fn run(seed: u64, weakened: &[Weakening]) -> Result<(), Broken> {
    let mut rng = Rng(seed ^ 0x5eed);
    let keys = (0..40)
        .map(|_| Some(rng.below(6)).filter(|key| *key > 0))
        .collect();
    let mut shop = Shop::new(seed, keys, weakened);
    if rng.chance(50) {
        // Simulate a group that committed offsets as a consumer group before it became a work
        // queue.
        shop.request(commit(None, None, 4)).unwrap();
        shop.finished.extend(0..=4);
    }
    shop.configure(SettingsChange {
        fair: Some(rng.chance(50)),
        ..SettingsChange::default()
    });
    shop.live()
}

#[test]
fn each_key_finishes_in_order_and_each_record_ends_once() {
    for seed in 0..300 {
        if let Err(broken) = run(seed, &[]) {
            panic!("seed {seed}: {broken}");
        }
    }
}

#[cfg(feature = "weakened")]
#[test]
fn the_rules_are_missed() {
    for weakening in [Weakening::KeysTogether, Weakening::AnswerBeforeCommit] {
        assert!(
            (0..300).any(|seed| run(seed, &[weakening]).is_err()),
            "nobody misses {weakening:?}"
        );
    }
}

fn shop(keys: &[Option<u64>]) -> Shop {
    Shop::new(1, keys.to_vec(), &[])
}

fn receipts(worked: &Worked) -> Vec<Receipt> {
    worked.taken.iter().map(|(receipt, _)| *receipt).collect()
}

#[test]
fn one_worker_holds_a_record_and_another_gets_the_next_at_once() {
    let mut shop = shop(&[None, None]);
    assert_eq!(shop.take(1).unwrap().taken[0].0.offset, 0);
    assert_eq!(shop.take(1).unwrap().taken[0].0.offset, 1);
    assert_eq!(shop.take(1).unwrap().waiting_for, Some(WaitingFor::Workers));
}

#[test]
fn a_keys_first_record_dies_and_the_second_comes() {
    let mut shop = shop(&[Some(1), Some(1)]);
    let first = receipts(&shop.take(2).unwrap());
    assert_eq!(first.len(), 1, "the second waits for the first");
    assert_eq!(shop.take(1).unwrap().waiting_for, Some(WaitingFor::Keys));
    shop.ask(
        Verdicts {
            dead: first,
            reason: Some("broken".into()),
            ..Verdicts::default()
        },
        None,
    );
    assert_eq!(shop.dead[&0], (1, "broken".to_owned()));
    assert_eq!(shop.take(1).unwrap().taken[0].0.offset, 1);
}

#[test]
fn a_record_that_kills_its_worker_is_dead_after_the_last_try_and_those_taken_with_it_are_not() {
    let mut shop = shop(&[None; 100]);
    let deadly = 41;
    let mut died = 0;
    for _ in 0..3_000 {
        if shop.finished.len() + shop.dead.len() == 100 {
            break;
        }
        let taken = receipts(&shop.take(100).unwrap());
        if taken.iter().any(|receipt| receipt.offset == deadly) {
            died += 1;
            shop.now += shop.settings.ack_wait_ms;
            continue;
        }
        shop.finished
            .extend(taken.iter().map(|receipt| receipt.offset));
        if taken.is_empty() {
            shop.now += 1_000;
        }
        shop.ask(
            Verdicts {
                done: taken,
                ..Verdicts::default()
            },
            None,
        );
    }
    assert_eq!((shop.finished.len(), died), (99, 10));
    assert_eq!(shop.dead.keys().collect::<Vec<_>>(), [&deadly]);
    assert!(shop.dead[&deadly].1.contains("30 s"), "{:?}", shop.dead);
}

#[test]
fn every_other_of_many_acked_records_stays_acked_through_a_restart() {
    let mut shop = shop(&[None; 20_000]);
    let mut left = BTreeSet::new();
    for _ in 0..19 {
        let taken = receipts(&shop.take(1_000).unwrap());
        let (done, open): (Vec<Receipt>, _) = taken
            .into_iter()
            .partition(|receipt| receipt.offset % 2 == 1);
        left.extend(open.into_iter().map(|receipt: Receipt| receipt.offset));
        shop.finished
            .extend(done.iter().map(|receipt| receipt.offset));
        shop.ask(
            Verdicts {
                done,
                ..Verdicts::default()
            },
            None,
        );
    }
    shop.restart();
    shop.rest();
    // Acknowledged jobs must not be redelivered. `take` checks that.
    let again = (0..1_000).map(|_| receipts(&shop.take(1).unwrap())[0].offset);
    let known = again.filter(|offset| left.contains(offset)).count();
    assert!(known > 400, "{known}");
}

#[test]
fn at_the_limit_of_open_records_workers_are_told_and_silence_frees_them() {
    let mut shop = shop(&[None; 10_100]);
    let mut taken = 0;
    while let worked = shop.take(1_000).unwrap()
        && !worked.taken.is_empty()
    {
        taken += worked.taken.len();
    }
    assert_eq!(taken, 10_000);
    assert_eq!(
        shop.take(1).unwrap().waiting_for,
        Some(WaitingFor::OpenLimit)
    );
    shop.rest();
    assert_eq!(shop.take(100).unwrap().taken.len(), 100);
}

#[test]
fn a_record_that_is_worked_on_for_long_and_renewed_is_tried_once() {
    let mut shop = shop(&[None]);
    let taken = receipts(&shop.take(1).unwrap());
    for _ in 0..18 {
        shop.now += 10_000;
        let worked = shop.ask(
            Verdicts {
                renew: taken.clone(),
                ..Verdicts::default()
            },
            None,
        );
        assert_eq!(worked, Some(Ok(Worked::default())));
        assert_eq!(shop.take(1).unwrap().taken, []);
    }
    let worked = shop.ask(
        Verdicts {
            done: taken,
            ..Verdicts::default()
        },
        None,
    );
    assert_eq!(worked, Some(Ok(Worked::default())));
}

#[test]
fn a_restart_shortens_no_wait_and_lengthens_none() {
    let mut shop = shop(&[None]);
    let retry = receipts(&shop.take(1).unwrap());
    shop.ask(
        Verdicts {
            retry,
            delay_ms: Some(60_000),
            ..Verdicts::default()
        },
        None,
    );
    shop.now += 30_000;
    shop.restart();
    let due = shop.now + 29_000;
    while shop.now < due {
        assert_eq!(shop.take(1).unwrap().waiting_for, Some(WaitingFor::Retries));
    }
    shop.now += 1_000;
    assert_eq!(shop.take(1).unwrap().taken[0].1, 2);
}

#[test]
fn an_old_receipt_is_refused_and_a_repeated_one_is_not() {
    let mut shop = shop(&[None]);
    let old = receipts(&shop.take(1).unwrap());
    shop.rest();
    let new = receipts(&shop.take(1).unwrap());
    let done = |receipts: &[Receipt]| Verdicts {
        done: receipts.to_vec(),
        ..Verdicts::default()
    };
    assert_eq!(shop.ask(done(&old), None).unwrap().unwrap().refused, old);
    for _ in 0..2 {
        assert_eq!(shop.ask(done(&new), None).unwrap().unwrap().refused, []);
    }
}

#[test]
fn a_group_reads_a_topic_in_one_way_at_a_time() {
    let mut shop = shop(&[None]);
    let taken = receipts(&shop.take(1).unwrap());
    assert_eq!(shop.request(commit(None, None, 0)), Err(GroupError::Works));
    shop.ask(
        Verdicts {
            done: taken,
            ..Verdicts::default()
        },
        None,
    );
    assert_eq!(
        shop.request(commit(None, None, 0)),
        Ok(GroupReply::Committed { offset: 0 })
    );
}

#[test]
fn a_group_that_holds_back_more_than_there_is_room_for_goes_on() {
    let keys: Vec<_> = (0..450_000_u64)
        .map(|offset| Some(offset / 90_000))
        .collect();
    let mut shop = shop(&keys);
    for _ in 0..3 {
        let taken = receipts(&shop.take(10).unwrap());
        assert!(!taken.is_empty());
        shop.finished
            .extend(taken.iter().map(|receipt| receipt.offset));
        let worked = shop.ask(
            Verdicts {
                done: taken,
                ..Verdicts::default()
            },
            None,
        );
        assert_eq!(worked, Some(Ok(Worked::default())));
    }
}

#[test]
fn who_gave_a_record_up_can_not_renew_it() {
    let mut shop = shop(&[None]);
    let taken = receipts(&shop.take(1).unwrap());
    shop.ask(
        Verdicts {
            retry: taken.clone(),
            delay_ms: Some(60_000),
            ..Verdicts::default()
        },
        None,
    );
    shop.ask(
        Verdicts {
            renew: taken,
            ..Verdicts::default()
        },
        None,
    );
    assert_eq!(shop.take(1).unwrap().waiting_for, Some(WaitingFor::Retries));
    shop.now += 60_000;
    assert_eq!(shop.take(1).unwrap().taken[0].1, 2);
}

#[test]
fn who_only_waited_at_an_empty_topic_leaves_nothing_behind() {
    let mut shop = shop(&[]);
    assert_eq!(shop.take(1).unwrap().taken, []);
    assert!(shop.groups.is_timed());
    // The coordinator still has a read of the partition (a peek) in flight. Complete it with no
    // records.
    let peek = shop.waiting.take().unwrap();
    shop.step(Input::Peeked {
        peek,
        found: Some(Found::default()),
    });
    shop.step(Input::Tick);
    assert!(!shop.groups.is_timed());
}

#[test]
fn what_the_log_says_of_a_group_is_not_forgotten_before_it_is_taken_back() {
    let mut shop = shop(&[]);
    assert_eq!(shop.take(1).unwrap().taken, []);
    let place = TopicPartition {
        topic: TOPIC,
        partition: 0,
    };
    // Complete the coordinator's read as if compaction had removed the first five records. Removed
    // records count as finished.
    let peek = shop.waiting.take().unwrap();
    shop.step(Input::Peeked {
        peek,
        found: Some(Found {
            next: 5,
            ..Found::default()
        }),
    });
    shop.step(Input::Tick);
    shop.request(commit(None, None, 9)).unwrap();
    shop.restart();
    assert_eq!(shop.groups.places()[&group()][&place].committed, 9);
}

#[test]
fn a_group_that_was_given_the_usual_settings_is_there_until_it_is_deleted() {
    let mut shop = shop(&[]);
    let is_there = |shop: &mut Shop| {
        shop.step(Input::Tick);
        shop.request(GroupRequest::Describe {
            group: group(),
            details: false,
        })
        .is_ok()
    };
    while shop.start == 0 {
        shop.configure(SettingsChange::default());
        assert!(is_there(&mut shop));
    }
    shop.restart();
    assert!(is_there(&mut shop), "the snapshot has it");
    shop.request(GroupRequest::Delete { group: group() })
        .unwrap();
    shop.restart();
    assert!(!is_there(&mut shop));
}

#[test]
fn a_worker_keeps_the_time_that_it_was_told_when_the_group_gets_less() {
    let mut shop = shop(&[None]);
    let renew = receipts(&shop.take(1).unwrap());
    shop.configure(SettingsChange {
        ack_wait_ms: Some(1_000),
        ..SettingsChange::default()
    });
    shop.ask(
        Verdicts {
            renew,
            ..Verdicts::default()
        },
        None,
    );
    shop.now += 10_000;
    assert_eq!(shop.take(1).unwrap().waiting_for, Some(WaitingFor::Workers));
}

#[test]
fn the_failure_of_a_last_try_may_be_told_twice() {
    let mut shop = shop(&[None]);
    shop.configure(SettingsChange {
        max_attempts: Some(1),
        ..SettingsChange::default()
    });
    let retry = receipts(&shop.take(1).unwrap()).repeat(2);
    assert_eq!(
        shop.ask(
            Verdicts {
                retry,
                ..Verdicts::default()
            },
            None
        ),
        Some(Ok(Worked::default()))
    );
}
