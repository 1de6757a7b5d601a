#![allow(clippy::unwrap_used)]
use super::*;
use proptest::prelude::*;

fn standing(partition: u32, committed: i64) -> Readable {
    Readable {
        partition,
        committed,
        by_other: false,
        is_set: committed >= 0,
    }
}

const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(0x1234_0000_abcd));

/// Parses the id of a server-sent event. Returns the last offset that the client has received from
/// each partition of the test topic.
fn places(id: &str) -> BTreeMap<u32, i64> {
    EventId::parse(id).unwrap_or_default().places_in(TOPIC, 9)
}

fn id(stream: &Stream) -> String {
    let mut id = String::new();
    stream.write_id(&mut id);
    id
}

/// Returns a stream that has joined its group in epoch 1 and was assigned partition 0. `committed`
/// is the group's committed offset, and `resumed` is the event id from which the client resumes.
fn joined(commits: Commits, resumed: &str, committed: Readable) -> Stream {
    let mut stream = Stream::new(TOPIC, 9, commits, places(resumed));
    assert_eq!(stream.held(), None, "the first time it begins anew");
    assert_eq!(
        stream.joined(1, &[committed]),
        Rebalanced {
            gained: vec![0],
            lost: vec![]
        }
    );
    stream
}

#[test]
fn an_id_is_read_back_and_anything_else_is_not() {
    assert_eq!(places("0:12,3:-1"), BTreeMap::from([(0, 12), (3, -1)]));
    for text in [
        "",
        "0",
        "0:",
        "a:1",
        "0:-2",
        "0:1,",
        "0:9223372036854775807",
        "5-ab-1",
        "0:1@",
        "0:1@x",
        "0:1@a.x",
    ] {
        assert_eq!(EventId::parse(text), None, "{text}");
    }
}

#[test]
fn who_had_events_of_a_deleted_topic_has_none_of_the_one_that_is_made_under_its_name() {
    let stream = joined(Commits::Auto, "0:500", standing(0, -1));
    let last = id(&stream);
    assert_eq!(places(&last), BTreeMap::from([(0, 500)]));
    let other = TopicId(uuid::Uuid::from_u128(0x1234_0000_abce));
    let resumed = EventId::parse(&last).unwrap().places_in(other, 2);
    assert_eq!(resumed, BTreeMap::from([(0, -1), (1, -1)]));
    let mut stream = Stream::new(other, 9, Commits::Auto, resumed);
    stream.joined(1, &[standing(0, -1)]);
    assert_eq!(stream.cursors(), [(0, 0, -1)]);
}

#[test]
fn who_comes_back_to_a_topic_that_was_made_anew_keeps_its_beginning_for_whoever_takes_over() {
    let stream = joined(Commits::Manual, "0:-1", standing(0, -1));
    assert_eq!(
        stream.due(),
        [(0, -1)],
        "another member might begin at the end"
    );
    assert_eq!(joined(Commits::Never, "0:-1", standing(0, -1)).due(), []);
}

#[test]
fn an_id_tells_partitions_whose_start_is_not_known_yet_from_those_that_were_added_since() {
    let mut stream = Stream::new(TOPIC, 2, Commits::Never, BTreeMap::new());
    stream.joined(0, &[standing(0, -1), standing(1, -1)]);
    stream.begin(0, 100, false);
    let last = EventId::parse(&id(&stream)).unwrap();
    assert_eq!(last.partitions_of(TOPIC), Some(2), "{last:?}");
    assert_eq!(last.partitions_of(TopicId(uuid::Uuid::from_u128(7))), None);
    assert_eq!(last.places_in(TOPIC, 3), BTreeMap::from([(0, 99)]));
    assert_eq!(
        [1, 2].map(|partition| stream.is_newer(partition)),
        [false, true]
    );
}

#[test]
fn a_start_that_was_kept_holds_although_nothing_was_finished() {
    let kept = Readable {
        partition: 0,
        committed: -1,
        by_other: false,
        is_set: true,
    };
    assert_eq!(joined(Commits::Manual, "", kept).cursors(), [(0, 0, -1)]);
    assert_eq!(joined(Commits::Manual, "", standing(0, -1)).unplaced(), [0]);
}

#[test]
fn a_start_that_could_not_be_kept_does_not_undo_what_its_client_committed_since() {
    let mut stream = joined(Commits::Manual, "", standing(0, -1));
    stream.begin(0, 30, true);
    assert_eq!(stream.due(), [(0, 29)]);
    stream.joined(1, &[standing(0, 30)]);
    assert_eq!(stream.due(), []);
}

#[test]
fn neither_a_record_nor_a_gap_is_committed_by_being_sent() {
    for commits in [Commits::Auto, Commits::Manual] {
        let mut stream = joined(commits, "", standing(0, 9));
        stream.sent(0, 10);
        assert!(stream.deleted_below(0, 20));
        (0..3).for_each(|_| stream.taken());
        assert_eq!(stream.due(), []);
    }
}

#[test]
fn a_confirmation_is_committed_once_even_if_the_offset_then_moves_back() {
    let mut stream = joined(Commits::Auto, "0:20", standing(0, 5));
    stream.readable(0, 21);
    stream.committed(0, 20);

    stream.joined(1, &[standing(0, 7)]);
    assert_eq!(stream.due(), []);
}

#[test]
fn an_id_that_covers_overwritten_records_yields_to_the_committed_offset() {
    let mut stream = joined(Commits::Auto, "0:20,1:20", standing(0, 15));
    stream.return_to_commit(0);
    stream.return_to_commit(1);
    stream.readable(0, 100);
    assert_eq!((stream.cursors(), stream.unplaced()), (vec![], vec![]));

    stream.joined(1, &[standing(0, 5), standing(1, 2)]);
    assert_eq!(stream.cursors(), [(0, 6, 5), (1, 3, 2)]);
    assert_eq!(stream.due(), []);
}

#[test]
fn a_client_that_comes_back_goes_on_behind_its_last_event_wherever_the_commits_were() {
    for committed in [-1, 5, 30] {
        let mut stream = joined(Commits::Auto, "0:20", standing(0, committed));
        assert_eq!(stream.cursors(), [(0, 21, committed)]);
        stream.readable(0, 20);
        assert_eq!(
            stream.due(),
            [],
            "a record that is not there is not committed"
        );
        stream.readable(0, 21);
        let due = if committed < 20 {
            vec![(0, 20)]
        } else {
            vec![]
        };
        assert_eq!(
            stream.due(),
            due,
            "what it came back with, it has; and positions never go back"
        );
    }
    let mut stream = joined(Commits::Manual, "0:20", standing(0, 5));
    stream.readable(0, 100);
    assert_eq!((stream.cursors(), stream.due()), (vec![(0, 21, 5)], vec![]));
}

#[test]
fn where_somebody_else_set_the_position_that_counts() {
    for committed in [-1, 5, 30] {
        let stream = joined(
            Commits::Auto,
            "0:20",
            Readable {
                partition: 0,
                committed,
                by_other: true,
                is_set: true,
            },
        );
        assert_eq!(stream.cursors(), [(0, behind(committed), committed)]);
    }
}

#[test]
fn where_nothing_was_finished_the_start_is_found_and_kept_if_it_moves() {
    for (commits, from) in [
        (Commits::Auto, 40),
        (Commits::Manual, 40),
        (Commits::Auto, 0),
    ] {
        let mut stream = joined(commits, "", standing(0, -1));
        assert_eq!((stream.unplaced(), stream.cursors()), (vec![0], vec![]));
        stream.begin(0, from, true);
        assert_eq!(
            (stream.unplaced(), stream.due()),
            (vec![], vec![(0, before(from))])
        );
        stream.committed(0, before(from));
        assert_eq!(
            (stream.cursors(), stream.due()),
            (vec![(0, from, before(from))], vec![])
        );
    }
    let mut stream = joined(Commits::Auto, "", standing(0, -1));
    stream.begin(0, 40, false);
    assert_eq!(
        stream.due(),
        [],
        "the oldest record is where everybody begins"
    );
    let mut stream = joined(Commits::Never, "", standing(0, -1));
    stream.begin(0, 40, true);
    assert_eq!(
        stream.due(),
        [],
        "a reader without a position commits nothing"
    );
}

#[test]
fn an_id_names_every_partition_also_those_that_are_still_to_come() {
    let mut stream = Stream::new(TOPIC, 9, Commits::Auto, places("0:4,7:70"));
    stream.joined(1, &[standing(0, 3), standing(1, 11), standing(2, -1)]);
    assert_eq!(places(&id(&stream)), places("0:4,1:11,7:70"));
    stream.begin(2, 0, false);
    stream.sent(0, 5);
    assert_eq!(places(&id(&stream)), places("0:5,1:11,2:-1,7:70"));
    stream.joined(
        2,
        &[
            standing(0, 3),
            standing(1, 11),
            standing(2, -1),
            standing(7, 60),
        ],
    );
    assert_eq!(stream.cursors().last(), Some(&(7, 71, 60)));
}

#[test]
fn a_partition_that_goes_elsewhere_is_given_up_once_the_client_is_told() {
    let mut stream = joined(Commits::Auto, "", standing(0, -1));
    stream.begin(0, 0, false);
    stream.sent(0, 0);
    stream.taken();
    assert_eq!(
        stream.joined(2, &[]),
        Rebalanced {
            gained: vec![],
            lost: vec![0]
        }
    );
    assert_eq!(stream.cursors(), []);
    assert_eq!(
        stream.held().unwrap().owned,
        Some(vec![0]),
        "the client was not told yet"
    );
    stream.taken();
    assert_eq!(stream.due(), []);
    assert_eq!(stream.held().unwrap().owned, Some(vec![]));
    stream.joined(3, &[standing(0, 5)]);
    assert_eq!(
        stream.cursors(),
        [(0, 6, 5)],
        "when it comes back, others may have gone on"
    );
}

#[test]
fn a_partition_that_stays_after_all_goes_on_where_it_was() {
    let mut stream = joined(Commits::Auto, "", standing(0, 3));
    stream.sent(0, 4);
    stream.joined(2, &[]);
    assert_eq!(
        stream.joined(3, &[standing(0, 3)]),
        Rebalanced {
            gained: vec![0],
            lost: vec![]
        }
    );
    assert_eq!(stream.cursors(), [(0, 5, 3)]);
    assert_eq!(stream.member_epoch(), Some(3));
}

#[test]
fn records_that_are_gone_are_passed_over() {
    let mut stream = joined(Commits::Auto, "", standing(0, 3));
    stream.skipped_to(0, 100);
    stream.skipped_to(0, 50);
    assert_eq!(stream.cursors(), [(0, 100, 3)]);
}

proptest! {
    /// For any sequence of sends, commits and disconnects, the client must receive every record
    /// exactly once. The stream must never commit a record that the client has not received.
    #[test]
    fn a_client_that_always_comes_back_gets_every_record_once(
        steps in prop::collection::vec((0_u64..4, 0_u8..8), 1..60), commits in prop::sample::select(vec![Commits::Auto, Commits::Manual]),
    ) {
        let mut committed: i64 = -1;
        let mut received: Vec<u64> = vec![];
        let mut last = String::new();
        let mut stream = Stream::new(TOPIC, 9, commits, BTreeMap::new());
        stream.joined(1, &[standing(0, committed)]);
        stream.begin(0, 0, false);
        for (count, chance) in steps {
            let mut piece = vec![];
            for _ in 0..count {
                let (_, next, _) = stream.cursors()[0];
                stream.sent(0, next);
                piece.push((next, id(&stream)));
            }
            // Simulate a connection that accepts the whole chunk of events, but sometimes breaks
            // before the client has received all of them.
            let arrived = if chance == 0 { piece.len() / 2 } else { piece.len() };
            for (offset, id) in &piece[..arrived] {
                received.push(*offset);
                last.clone_from(id);
            }
            stream.taken();
            stream.readable(0, Offset::MAX);
            for (partition, offset) in stream.due() {
                prop_assert!(received.contains(&u64::try_from(offset).unwrap()));
                prop_assert!(offset > committed, "{offset} after {committed}");
                committed = offset;
                stream.committed(partition, offset);
            }
            if chance == 0 {
                stream = Stream::new(TOPIC, 9, commits, places(&last));
                stream.joined(2, &[standing(0, committed)]);
                for partition in stream.unplaced() {
                    stream.begin(partition, 0, false);
                }
            }
        }
        let expected: Vec<u64> = (0..).take(received.len()).collect();
        prop_assert_eq!(received, expected);
    }
}
