#![allow(clippy::unwrap_used)]

use super::*;
use crate::limits::{RECORD_BYTES_MAX, REDRIVE_STEP_LETTERS};
use crate::record::{Record, ValueKind};
use proptest::prelude::*;

fn candidate(offset: Offset, job: u64) -> Candidate {
    Candidate { offset, job }
}

fn plan(ranges: Vec<(Offset, Offset)>, candidates: Vec<Candidate>) -> Operation {
    Operation::Return(Plan {
        topic: TopicId(uuid::Uuid::nil()),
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

fn returned(ledger: &mut Ledger, operation: Operation) -> Vec<Offset> {
    match run(ledger, operation) {
        RedriveReply::Returned(offsets) => offsets,
        other => panic!("refused: {other:?}"),
    }
}

proptest! {
    #[test]
    fn every_job_is_returned_once_however_plans_overlap(
        jobs in prop::collection::vec(prop::option::weighted(0.8, 0_u64..25), 1..40),
        plans in prop::collection::vec((0_u64..40, 1_u64..12), 0..50),
    ) {
        let letters: Vec<Candidate> =
            (0..).zip(&jobs).filter_map(|(offset, job)| Some(candidate(offset, (*job)?))).collect();
        let mut ledger = Ledger::default();
        let mut found = Vec::new();
        for (start, length) in plans.into_iter().chain([(0, 60)]) {
            let end = start + length;
            let candidates = letters.iter().copied().filter(|one| (start..end).contains(&one.offset));
            let offsets = returned(&mut ledger, plan(vec![(start, end)], candidates.collect()));
            found.extend(offsets.into_iter().map(|offset| jobs[usize::try_from(offset).unwrap()].unwrap()));
        }

        found.sort_unstable();
        prop_assert_eq!(found, Vec::from_iter(jobs.iter().flatten().copied().collect::<BTreeSet<u64>>()));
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
fn a_step_of_release_0_5_counts_once_it_is_finished() {
    let id = uuid::Uuid::nil();
    let intent = serde_json::json!({
        "id": id, "topic": id, "partition": 0, "producer": id,
        "batches": [{"target": 0, "epoch": 1, "offsets": [4]}], "spans": [[4, 5, 1]], "jobs": [9],
    });
    let snapshot =
        serde_json::json!({"marks": {}, "recent": [], "producer": [id, 1], "intent": intent});

    for logged in [
        serde_json::json!({"begin": intent}),
        serde_json::json!({"whole": snapshot}),
    ] {
        let mut open = Ledger::default();
        open.apply(serde_json::from_value(logged).unwrap());
        let mut finished = open.clone();
        finished.apply(serde_json::from_str(r#""finish""#).unwrap());

        let again = || plan(vec![(4, 5)], vec![candidate(4, 9)]);
        assert_eq!(returned(&mut open, again()), [4]);
        assert!(returned(&mut finished, again()).is_empty());
    }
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
            offsets.map(|offset| (offset, offset + 1)).collect(),
            candidates,
        )
    };
    let steps = (REDRIVE_RANGES_MAX / REDRIVE_STEP_LETTERS) as u64;
    for number in 0..steps {
        returned(&mut ledger, step(number));
        assert!(
            serde_json::to_vec(&Change::Whole(ledger.clone()))
                .unwrap()
                .len()
                < RECORD_BYTES_MAX
        );
    }
    assert_eq!(run(&mut ledger, step(steps)), RedriveReply::TooManyRanges);
    assert!(returned(&mut ledger, plan(vec![(base, base + 20)], vec![])).is_empty());
    assert_eq!(ledger.marks[&0].spans()[0], (base, base + 21, 11));
    run(&mut ledger, Operation::Read(vec![base + 5_000]));
    returned(&mut ledger, step(steps));
    assert_eq!(ledger.recent.len(), REDRIVE_JOBS_REMEMBERED);
}

#[test]
fn imported_failures_are_recognized_and_never_displace_the_ledgers_own() {
    let mut ledger = Ledger::default();
    returned(&mut ledger, plan(vec![(0, 1)], vec![candidate(0, 0)]));

    let count = REDRIVE_JOBS_REMEMBERED as u64;
    let saved = FailureHashes::from_iter(1..=count);
    ledger.apply(ledger.import_failures(&saved).unwrap());
    assert_eq!(ledger.failures(), (2..=count).chain([0]).collect());
    assert_eq!(ledger.import_failures(&saved), None);

    let letters = vec![candidate(1, 0), candidate(2, 1), candidate(3, 2)];
    assert_eq!(returned(&mut ledger, plan(vec![(1, 4)], letters)), [2]);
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
    let all = || {
        plan(
            vec![(0, 3)],
            (0..3).map(|at| candidate(at, 6 * at)).collect(),
        )
    };
    let mut ledger = Ledger::default();
    run(&mut ledger, Operation::Discard(vec![(0, 1)]));

    assert_eq!(returned(&mut ledger, all()), [0, 2]);
    let late = Operation::Discard(vec![(0, 1), (0, 2)]);
    let RedriveReply::Discarded(counts) = run(&mut ledger, late) else {
        panic!("refused");
    };
    let counts = [
        counts.discarded,
        counts.already_discarded,
        counts.already_redriven,
    ];
    assert_eq!(counts, [0, 1, 1]);
    assert!(returned(&mut ledger, all()).is_empty());

    run(&mut ledger, Operation::Reinstate(0, vec![1]));
    assert_eq!(returned(&mut ledger, all()), [1]);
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
