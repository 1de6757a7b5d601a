"""Where a consumer is in each partition, and what it has read ahead. No request is made here.

A partition that comes back is read on from where this consumer was, as long as the group's position is the one that it knows:
a renewed membership jumps over no record that nobody has read. If somebody else moved the group, that counts.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Collection, Mapping, Optional, Sequence

from .records import Record


@dataclass
class Place:
    """A place in one partition. The offset of a record that there is not is -1."""

    #: The record to be asked for next.
    next: int
    #: The last record that the group has finished, as far as known.
    committed: int
    #: The last one that this consumer asked to commit, and still counts as finished: it may be committed.
    tried: int
    #: Where work begins that is not committed.
    start: int
    #: Nobody has a position here, so that the start is to be committed before anything is read.
    keep: bool = False
    #: The last record that was handed out, and the last one that the caller is done with.
    handed: int = -1
    finished: int = -1
    #: The time of the poll that led here.
    read_ms: Optional[str] = None


class Places:
    """The places of one consumer, and the records that wait to be handed out."""

    def __init__(self) -> None:
        self.waiting: list[Record] = []
        self._places: dict[int, Place] = {}
        #: Where to begin in partitions that are not read yet, because the caller said so.
        self._sought: dict[int, int] = {}
        #: The highest version of a truncation that the places have followed.
        self._truncation_version = 0

    def __getitem__(self, partition: int) -> Place:
        return self._places[partition]

    def __contains__(self, partition: int) -> bool:
        return partition in self._places

    def begin(self, partition: int, start: int, committed: int, keep: bool = False) -> None:
        """Begin to read a partition."""
        self._places[partition] = Place(start, committed, committed, start, keep)

    def resume(self, partition: int, committed: int) -> None:
        """Take a partition up again that was read before, of which the group has finished `committed`."""
        place = self._places[partition]
        if committed not in (place.committed, place.tried):
            self.begin(partition, committed + 1, committed)
        elif committed != place.committed:
            # It was committed, but the answer was lost.
            self.committed(partition, committed)

    def forget(self) -> None:
        """Forget everything: the topic is another one."""
        self._places.clear()
        self.waiting.clear()
        self._truncation_version = 0

    def follow(self, truncations: Sequence[Mapping[str, int]]) -> None:
        """Move back to where partitions have lost records since the last call, because other records now have their offsets."""
        for truncation in [each for each in truncations if each["version"] > self._truncation_version]:
            self._truncation_version = max(self._truncation_version, truncation["version"])
            self.rewind(truncation["partition"], truncation["offset"])

    def rewind(self, partition: int, end: int) -> None:
        """Forget the records from an offset on."""
        place = self._places.get(partition)
        if place is None:
            return
        self.waiting = [record for record in self.waiting if record.partition != partition or record.offset < end]
        place.next, place.start = min(place.next, end), min(place.start, end)
        place.committed, place.tried = min(place.committed, end - 1), min(place.tried, end - 1)
        place.handed, place.finished = min(place.handed, end - 1), min(place.finished, end - 1)

    def seek(self, partition: int, offset: int) -> None:
        """Read on from an offset."""
        self.put_back([partition])
        place = self._places.get(partition)
        if place is None:
            self._sought[partition] = offset
            return
        place.next = place.start = offset
        place.read_ms = None
        place.handed = place.finished = -1

    def sought(self, partition: int) -> Optional[int]:
        """Return where the caller wants to begin, if it said so."""
        return self._sought.pop(partition, None)

    def fetched(self, record: Record) -> None:
        """Have a record wait to be handed out, unless it came before."""
        place = self._places[record.partition]
        if record.offset >= place.next:
            place.next = record.offset + 1
            self.waiting.append(record)

    def skip_to(self, partition: int, offset: int) -> None:
        """Note that there are no records before an offset but those that were fetched."""
        place = self._places[partition]
        place.next = max(place.next, offset)

    def put_back(self, partitions: Collection[int]) -> None:
        """Drop what waits of some partitions: it is read again, should they come back."""
        for record in reversed(self.waiting):
            if record.partition in partitions:
                self._places[record.partition].next = record.offset
        self.waiting = [record for record in self.waiting if record.partition not in partitions]

    def hand_out(self, count: int) -> list[Record]:
        """Return the next records for the caller, at most so many."""
        records = self.waiting[:count]
        del self.waiting[:count]
        for record in records:
            self._places[record.partition].handed = record.offset
        return records

    def finish(self) -> None:
        """Take every record that was handed out as finished."""
        for place in self._places.values():
            place.finished = max(place.finished, place.handed)

    def abandon(self) -> None:
        """Count no record that was handed out and is unfinished: it is read again if the consumer continues."""
        self.put_back(self._places)
        for place in self._places.values():
            if place.handed > place.finished:
                place.next, place.handed = max(place.finished + 1, place.start), place.finished

    def due(self) -> list[tuple[int, int]]:
        """Return what is finished and not committed: partition and last record."""
        return [
            (partition, place.finished)
            for partition, place in self._places.items()
            if place.finished > place.committed
        ]

    def committing(self, partition: int, offset: int) -> None:
        """Note that a commit is about to be asked for."""
        if partition in self._places:
            self._places[partition].tried = offset

    def committed(self, partition: int, offset: int) -> None:
        """Note that a commit was made."""
        if partition in self._places:
            place = self._places[partition]
            place.committed = place.tried = offset
            place.start, place.keep = offset + 1, False

    def fenced(self, partition: int) -> None:
        """Note that a commit was refused for good: what is not committed is read again, here or by whoever reads there."""
        if partition in self._places:
            self.put_back([partition])
            place = self._places[partition]
            place.next, place.tried = place.start, place.committed
            place.handed = place.finished = -1
