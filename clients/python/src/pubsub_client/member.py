"""Who reads: what brokers know a consumer or a stream by."""

from __future__ import annotations

import logging
import os
import re
import secrets
import socket
from contextlib import contextmanager
from typing import Any, Iterable, Iterator, Mapping, Optional

from .errors import Refused, TakenOver

_LOG = logging.getLogger("pubsub_client")
#: Most characters of a host's name in that of a member: brokers take 255 in all.
_HOST_MAX = 200


def own_name() -> str:
    """Return a name that no other worker has, and that tells people where it runs."""
    host = re.sub(r"[^A-Za-z0-9.-]", "", socket.gethostname())[:_HOST_MAX]
    return f"{host or 'worker'}-{os.getpid()}-{secrets.token_hex(4)}"


class Member:
    """One consumer or stream. Another one of the same name in its group takes its place: then it stops for good, as the two would
    throw each other out for ever."""

    def __init__(self, group: Optional[str], consumer: Optional[str]) -> None:
        self.group = group
        self.name = own_name() if group is not None and consumer is None else consumer
        #: Tells two members of one name apart.
        self._instance = secrets.token_hex(8) if group is not None else None
        self._taken_over: Optional[TakenOver] = None

    @property
    def is_taken_over(self) -> bool:
        """Whether another one has its place."""
        return self._taken_over is not None

    def fields(self, epoch: Optional[int]) -> dict[str, Any]:
        """Return what a request says of who reads."""
        return {**self.leaving(epoch), **({"instance": self._instance} if self._instance else {})}

    def leaving(self, epoch: Optional[int]) -> dict[str, Any]:
        """Return what the request to leave a group says of who reads."""
        fields = {"group_id": self.group, "consumer_id": self.name, "member_epoch": epoch if self.group else None}
        return {name: value for name, value in fields.items() if value is not None}

    @contextmanager
    def acting(self) -> Iterator[None]:
        """Do something as this member. Raises TakenOver, without a request if it is known."""
        if self._taken_over is not None:
            raise Refused.of(self._taken_over.broker, self._taken_over.problem)
        try:
            yield
        except TakenOver as error:
            if self._taken_over is None:
                self._taken_over = error
                _LOG.warning(
                    "consumer %s of group %s is stopping: another consumer with the same name has replaced it", self.name, self.group
                )
            raise


def has_position(part: Mapping[str, Any]) -> bool:
    """Tell whether a group has a position in a partition: -1 is one too, of who began at the first record and finished nothing."""
    return bool(part.get("has_position", int(part["committed"]) >= 0))


def log_start(group: Optional[str], start: object, parts: Iterable[Mapping[str, Any]]) -> None:
    """Tell that a start does not count where a group has positions, and where it goes on instead."""
    places = [f"{int(part['committed']) + 1} of partition {part['partition']}" for part in parts if has_position(part)]
    if places:
        where = ", ".join(places)
        _LOG.warning("start=%r applies only where group %s has no committed offset: resuming at offset %s", start, group, where)
