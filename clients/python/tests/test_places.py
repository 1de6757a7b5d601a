"""Where a consumer reads on, whatever became of its membership. No cluster is needed."""

from __future__ import annotations

import pytest

from pubsub_client import Record
from pubsub_client.places import Places


def fetch(places: Places, *offsets: int) -> None:
    for offset in offsets:
        places.fetched(Record("t", 0, offset, 0, None, offset))


def reading(committed: int, end: int) -> Places:
    """Return the places of a consumer that has handed out all records behind `committed` and before `end`."""
    places = Places()
    places.begin(0, committed + 1, committed)
    fetch(places, *range(committed + 1, end))
    places.hand_out(end)
    places.finish()
    return places


def test_a_partition_that_comes_back_is_read_on_from_where_it_was() -> None:
    places = reading(4, 10)
    places.resume(0, 4)
    assert (places[0].next, places.due()) == (10, [(0, 9)])
    places.committing(0, 7)
    places.resume(0, 7)
    assert (places[0].next, places.due()) == (10, [(0, 9)]), "the answer to the commit was lost"
    places.fenced(0)
    assert places[0].next == 8, "what that commit finished is not read again"


def test_a_place_goes_back_once_to_where_its_partition_has_lost_records() -> None:
    places = reading(4, 10)
    fetch(places, 10)
    truncations = [{"partition": 0, "offset": 7, "version": 30}]
    places.follow(truncations)
    places.resume(0, 4)
    assert (places[0].next, places.due(), places.waiting) == (7, [(0, 6)], [])

    fetch(places, 7, 8)
    places.follow(truncations)
    assert (places[0].next, len(places.waiting)) == (9, 2)


@pytest.mark.parametrize("committed", [-1, 2, 6, 20])
def test_a_group_that_somebody_else_moved_is_followed(committed: int) -> None:
    places = reading(4, 10)
    places.resume(0, committed)
    assert (places[0].next, places.due()) == (committed + 1, [])


def test_what_was_refused_to_be_committed_is_read_again_behind_the_last_commit() -> None:
    places = reading(4, 10)
    places.committing(0, 6)
    places.committed(0, 6)
    places.committing(0, 9)
    fetch(places, 10, 11)
    places.fenced(0)
    assert (places[0].next, places.due(), places.waiting) == (7, [], [])
    places.resume(0, 9)
    assert places[0].next == 10, "whoever had the partition has finished the same records"


def test_records_that_were_not_handed_out_are_read_again() -> None:
    places = reading(4, 10)
    fetch(places, 9, 10, 12)
    places.skip_to(0, 20)
    assert [record.offset for record in places.hand_out(1)] == [10], "no record comes twice"
    places.put_back([0])
    assert (places[0].next, places.waiting) == (12, [])


def test_a_place_that_was_sought_counts_before_anything_else() -> None:
    places = reading(4, 10)
    fetch(places, 10)
    places.seek(0, 2)
    assert (places[0].next, places.waiting, places.due()) == (2, [], [])
    places.resume(0, 4)
    assert places[0].next == 2
    places.seek(1, 7)
    assert (places.sought(1), places.sought(1)) == (7, None)
