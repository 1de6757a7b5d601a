#![allow(clippy::unwrap_used)]

use super::*;
use crate::limits::{RECORD_BYTES_MAX, REDRIVE_STEP_LETTERS};
use crate::record::{Record, ValueKind};
use proptest::prelude::*;

fn candidate(offset: Offset, job: u64) -> Candidate {
    Candidate {
        offset,
        job,
        target: u32::from(job % 2 == 1),
        is_kafka: job % 3 == 1,
        bytes: 100,
    }
}

fn plan(id: u128, ranges: Vec<(Offset, Offset)>, candidates: Vec<Candidate>) -> Operation {
    let id = Uuid::from_u128(id);
    let topic = TopicId(Uuid::nil());
    Operation::Begin(Plan {
        id,
        topic,
        partition: 0,
        ranges,
        candidates,
    })
}

fn run(ledger: &mut Ledger, operation: Operation) -> RedriveReply {
    let (outcome, change) = ledger.decide(operation);
    change.into_iter().for_each(|change| ledger.apply(change));
    outcome
}

fn open(ledger: &mut Ledger, operation: Operation) -> Intent {
    match run(ledger, operation) {
        RedriveReply::Open(intent) => intent,
        other => panic!("no intent: {other:?}"),
    }
}

/// A simulated topic with producer fencing. A partition accepts a batch only if the batch's epoch
/// is higher than the last epoch that the partition has seen from that producer.
#[derive(Default)]
struct Topic {
    epochs: BTreeMap<(Uuid, u32), u16>,
    copies: Vec<(u32, Offset)>,
}

impl Topic {
    fn append(&mut self, producer: Uuid, batch: &PlannedBatch) {
        let last = self.epochs.entry((producer, batch.target)).or_default();
        if batch.epoch > *last {
            *last = batch.epoch;
            self.copies
                .extend(batch.offsets.iter().map(|offset| (batch.target, *offset)));
        }
    }
}

proptest! {
    /// Several brokers run redrives concurrently. A broker can fail at any point. It can also keep
    /// publishing dead letters that another broker has already redriven. Every job must still be
    /// copied exactly once.
    #[test]
    fn every_job_is_copied_once_however_brokers_interleave_and_fail(
        jobs in prop::collection::vec(prop::option::weighted(0.8, 0_u64..25), 1..40),
        turns in prop::collection::vec((0_usize..3, 0_u64..40, 1_u64..12, prop::bool::weighted(0.1)), 0..200),
        last_epoch in prop_oneof![Just(0), Just(u16::MAX - 5)],
    ) {
        let letters: Vec<Candidate> =
            (0..).zip(&jobs).filter_map(|(offset, job)| Some(candidate(offset, (*job)?))).collect();
        let within = |id, start, end| {
            let candidates = letters.iter().copied().filter(|one| (start..end).contains(&one.offset));
            plan(id, vec![(start, end)], candidates.collect())
        };
        let mut ledger = Ledger { producer: Some((Uuid::max(), last_epoch)), ..Ledger::default() };
        let mut topic = Topic::default();
        let mut brokers = [const { None::<(Intent, usize)> }; 3];
        for (id, (broker, start, length, fails)) in (1..).zip(turns) {
            brokers[broker] = match brokers[broker].take().filter(|_| !fails) {
                None => match run(&mut ledger, within(id, start, start + length)) {
                    RedriveReply::Open(intent) => Some((intent, 0)),
                    _ => None,
                },
                Some((intent, done)) if done < intent.batches.len() => {
                    topic.append(intent.producer, &intent.batches[done]);
                    Some((intent, done + 1))
                }
                Some((intent, _)) => {
                    run(&mut ledger, Operation::Finish(intent.id));
                    None
                }
            };
        }
        while let RedriveReply::Open(intent) = run(&mut ledger, within(1_000, 0, 60)) {
            intent.batches.iter().for_each(|batch| topic.append(intent.producer, batch));
            prop_assert_eq!(run(&mut ledger, Operation::Finish(intent.id)), RedriveReply::Finished);
        }
        let mut copied: Vec<u64> =
            topic.copies.iter().map(|(_, offset)| jobs[usize::try_from(*offset).unwrap()].unwrap()).collect();
        copied.sort_unstable();
        prop_assert_eq!(copied, Vec::from_iter(jobs.iter().flatten().copied().collect::<BTreeSet<u64>>()));
        prop_assert_eq!(ledger.marks[&0].spans(), [(0, 60, letters.len() as u64)]);
    }

    #[test]
    fn marks_hold_exactly_the_offsets_that_were_added(ranges in prop::collection::vec((0_u64..50, 0_u64..6), 0..12)) {
        let mut marks = Marks::default();
        let mut offsets = BTreeSet::new();
        for (start, length) in ranges {
            let added = (start..start + length).filter(|offset| offsets.insert(*offset)).count();
            marks = marks.with(&[(start, start + length, added as u64)]);
        }
        prop_assert!(marks.is_valid());
        for offset in 0..60 {
            prop_assert_eq!(Some(marks.skip(offset)), (offset..).find(|next| !offsets.contains(next)));
            prop_assert_eq!(marks.count(offset..60), offsets.range(offset..).count() as u64);
            let mut cut = marks.clone();
            cut.cut_at(offset);
            prop_assert!(cut.is_valid());
            prop_assert_eq!(cut.count(0..60), offsets.range(..offset).count() as u64);
        }
    }
}

#[test]
fn a_batch_has_one_target_one_form_and_a_bounded_size() {
    let one = |offset, target, is_kafka, bytes| Candidate {
        offset,
        job: offset,
        target,
        is_kafka,
        bytes,
    };
    let all = [
        one(0, 0, false, 1),
        one(1, 1, false, 1),
        one(2, 0, false, 1),
        one(3, 0, true, 1),
        one(4, 0, false, 1),
        one(5, 1, false, REDRIVE_BATCH_BYTES),
    ];
    let packed: Vec<_> = batches(&all, 7)
        .into_iter()
        .map(|it| (it.epoch, it.target, it.offsets))
        .collect();
    assert_eq!(
        packed,
        [
            (8, 0, vec![0, 2]),
            (9, 1, vec![1]),
            (10, 0, vec![3]),
            (11, 0, vec![4]),
            (12, 1, vec![5])
        ]
    );
}

#[test]
fn a_full_ledger_fits_one_record_and_shrinks_by_merging_or_trimming() {
    let mut ledger = Ledger::default();
    let base = 1 << 39;
    let step = |number: u64| {
        let size = REDRIVE_STEP_LETTERS as u64;
        let offsets = (number * size..(number + 1) * size).map(|index| base + 2 * index);
        let candidates = offsets
            .clone()
            .map(|offset| candidate(offset, u64::MAX - offset))
            .collect();
        plan(
            number.into(),
            offsets.map(|offset| (offset, offset + 1)).collect(),
            candidates,
        )
    };
    let steps = (REDRIVE_RANGES_MAX / REDRIVE_STEP_LETTERS) as u64;
    for number in 0..steps {
        let intent = open(&mut ledger, step(number));
        assert!(
            serde_json::to_vec(&Change::Whole(ledger.clone()))
                .unwrap()
                .len()
                < RECORD_BYTES_MAX
        );
        run(&mut ledger, Operation::Finish(intent.id));
    }
    assert_eq!(run(&mut ledger, step(steps)), RedriveReply::TooManyRanges);
    assert_eq!(
        run(&mut ledger, plan(99, vec![(base, base + 20)], vec![])),
        RedriveReply::Unneeded
    );
    assert_eq!(ledger.marks[&0].spans()[0], (base, base + 21, 11));
    run(&mut ledger, Operation::Read(vec![base + 5_000]));
    let intent = open(&mut ledger, step(steps));
    run(&mut ledger, Operation::Finish(intent.id));
    assert_eq!(ledger.recent.len(), REDRIVE_JOBS_REMEMBERED);
}

#[test]
fn imported_failures_are_recognized_and_never_displace_the_ledgers_own() {
    let mut ledger = Ledger::default();
    let intent = open(&mut ledger, plan(1, vec![(0, 1)], vec![candidate(0, 0)]));
    run(&mut ledger, Operation::Finish(intent.id));

    let count = REDRIVE_JOBS_REMEMBERED as u64;
    let saved = FailureHashes::from_iter(1..=count);
    ledger.apply(ledger.import_failures(&saved).unwrap());
    assert_eq!(ledger.failures(), (2..=count).chain([0]).collect());
    assert_eq!(ledger.import_failures(&saved), None);

    let letters = vec![candidate(1, 0), candidate(2, 1), candidate(3, 2)];
    let intent = open(&mut ledger, plan(2, vec![(1, 4)], letters));
    assert_eq!(intent.jobs, [1]);
}

#[test]
fn only_records_that_name_the_queue_and_a_place_in_it_are_its_dead_letters() {
    let is_letter = |group: &str, topic: &str, partition: &str| {
        let headers = serde_json::json!({
            "dead-letter-group": group, "dead-letter-topic": topic,
            "dead-letter-partition": partition, "dead-letter-offset": "4",
        });
        let headers = headers.to_string().into_bytes();
        let record = Record {
            offset: 9,
            timestamp_ms: 5,
            key: None,
            headers: &headers,
            kind: ValueKind::Json,
            value: b"1",
        };
        let letter = Letter::of(&record, &"g".try_into().unwrap(), &"t".try_into().unwrap());
        letter
            .inspect(|letter| assert_eq!(letter.record(), record))
            .is_some()
    };
    assert!(is_letter("g", "t", "0"));
    assert!(
        !is_letter("other", "t", "0")
            && !is_letter("g", "other", "0")
            && !is_letter("g", "t", "-1")
    );
}

#[test]
fn a_discarded_dead_letter_is_left_out_until_it_is_reinstated() {
    let all = |id| {
        plan(
            id,
            vec![(0, 3)],
            (0..3).map(|at| candidate(at, 6 * at)).collect(),
        )
    };
    let mut ledger = Ledger::default();
    run(&mut ledger, Operation::Discard(vec![(0, 1)]));

    let intent = open(&mut ledger, all(1));
    assert_eq!(intent.batches[0].offsets, [0, 2]);
    let counts = Discards {
        already_discarded: 1,
        in_progress: vec![(0, 2)],
        ..Discards::default()
    };
    let late = Operation::Discard(vec![(0, 1), (0, 2)]);
    assert_eq!(run(&mut ledger, late), RedriveReply::Discarded(counts));
    run(&mut ledger, Operation::Finish(intent.id));
    assert_eq!(run(&mut ledger, all(2)), RedriveReply::Unneeded);

    run(&mut ledger, Operation::Reinstate(0, vec![1]));
    assert_eq!(open(&mut ledger, all(3)).batches[0].offsets, [1]);
}

#[test]
fn discarded_ranges_are_bounded_and_freed_with_their_records() {
    let count = crate::limits::REDRIVE_EXCLUDED_RANGES_MAX as u64;
    let mut ledger = Ledger::default();
    let scattered = (0..count).map(|index| (0, 2 * index)).collect();
    run(&mut ledger, Operation::Discard(scattered));

    let one_more = Operation::Discard(vec![(1, 0)]);
    assert_eq!(
        run(&mut ledger, one_more.clone()),
        RedriveReply::TooManyRanges
    );
    run(&mut ledger, Operation::Read(vec![1]));
    assert!(matches!(
        run(&mut ledger, one_more),
        RedriveReply::Discarded(_)
    ));
}
