"""Looking at a cluster and managing it: topics, brokers, groups. Answers are the JSON objects of the API."""

from __future__ import annotations

import logging
from typing import Any, Collection, Dict, List, Mapping, Optional

import httpx

from . import checks
from .steps import run, run_async
from .transport import Request, Transport, segment

Json = Dict[str, Any]
_LOG = logging.getLogger("pubsub_client")
_SETTINGS = (
    "partitions",
    "rf",
    "replication_factor",
    "min_isr",
    "retention_ms",
    "retention_bytes",
    "compact",
    "max_record_bytes",
    "compression",
    "unclean_election",
    "partitioner",
    "kafka_settings",
    "owner",
)
#: How a group takes single records of a topic.
_WORK_SETTINGS = ("max_attempts", "ack_wait_ms", "dead_letter_topic", "ordered", "filter", "from")
#: Who keeps records for less than an hour may have meant seconds: a month of them is less.
_RETENTION_SHORT = 3_600_000


def _check(settings: Mapping[str, Any], known: Collection[str], where: str) -> None:
    """Refuse settings that there are not, and tell of a time that was perhaps meant in seconds."""
    for name in settings:
        checks.known(name, known, where)
    retention_ms = settings.get("retention_ms")
    if isinstance(retention_ms, int) and retention_ms < _RETENTION_SHORT:
        _LOG.warning("retention_ms=%s keeps records for only %s s; the unit is milliseconds", retention_ms, retention_ms / 1000)


def _create(name: str, partitions: Optional[int], rf: Optional[int], settings: Mapping[str, Any]) -> Request:
    checks.text("name", name)
    _check(settings, (*_SETTINGS, "owner_id"), "create_topic")
    body: Json = {"name": name, **settings}
    if partitions is not None:
        body["partitions"] = partitions
    if rf is not None:
        body["replication_factor"] = rf
    return Request("POST", "/admin/topics", {"wait": "ready"}, body, bounded=True)


def _topics(internal: bool) -> Request:
    return Request("GET", "/admin/topics", {"internal": internal or None})


def _topic(
    method: str, name: str, query: Optional[Mapping[str, object]] = None, body: object = None
) -> Request:
    path = f"/admin/topics/{segment(name)}"
    return Request(method, path, query or {}, body, repeatable=method != "DELETE", bounded=method != "GET")


def _alter(name: str, settings: Mapping[str, Any]) -> Request:
    _check(settings, _SETTINGS, "alter_topic")
    return _topic("PATCH", name, body=settings)


def _delete(name: str, if_empty: bool) -> Request:
    checks.flag("if_empty", if_empty)
    return _topic("DELETE", name, {"if_empty": if_empty or None})


def _group(method: str, group: str) -> Request:
    return Request(method, f"/groups/{segment(group)}", repeatable=method != "DELETE")


def _alter_group(group: str, topic: str, settings: Mapping[str, Any]) -> Request:
    checks.text("topic", topic)
    # That is no name in Python.
    settings = {"from" if name == "from_" else name: value for name, value in settings.items()}
    for name in settings:
        checks.known(name, _WORK_SETTINGS, "alter_group")
    return Request("PATCH", f"/groups/{segment(group)}", body={"topic": topic, **settings})


class Admin:
    """The admin calls. Any broker takes them; it passes on what only the controller can do.

    All changes can be repeated without harm, but for deletions: what was made anew meanwhile under the same name would be deleted
    too. A deletion whose answer is lost is not sent again: it raises OutcomeUnknown.
    """

    def __init__(self, transport: Transport, http: httpx.Client) -> None:
        self._transport = transport
        self._http = http

    def _call(self, request: Request) -> Json:
        answer: Json = run(self._transport.call(request), self._http)
        return answer

    def create_topic(
        self, name: str, *, partitions: Optional[int] = None, rf: Optional[int] = None, **settings: Any
    ) -> Json:
        """Create a topic and wait until its replicas are in sync; one with the same settings may be there (`created`).

        `ready` in the answer is false if they were not in time, as while a broker is down: the topic is there all the same.
        Further settings are `min_isr`, `retention_ms`, `retention_bytes`, `compact`, `max_record_bytes`,
        `unclean_election`, `partitioner`, `kafka_settings`, `owner`. Raises TopicExists for other settings.
        """
        return self._call(_create(name, partitions, rf, settings))

    def topics(self, *, internal: bool = False) -> List[Json]:
        """Return all topics in order of name."""
        topics: List[Json] = self._call(_topics(internal))["topics"]
        return topics

    def topic(self, name: str) -> Json:
        """Describe one topic."""
        return self._call(_topic("GET", name))

    def alter_topic(self, name: str, **settings: Any) -> Json:
        """Change settings of a topic (`partitions`, `replication_factor` and those of `create_topic`)."""
        return self._call(_alter(name, settings))

    def delete_topic(self, name: str, *, if_empty: bool = False) -> Json:
        """Delete a topic and its records; with `if_empty` only one without records (TopicNotEmpty otherwise)."""
        return self._call(_delete(name, if_empty))

    def replicas(self, topic: str) -> Json:
        """Return who holds a topic."""
        return self._call(Request("GET", f"/replicas/{segment(topic)}"))

    def brokers(self) -> List[Json]:
        """Return the registered brokers."""
        brokers: List[Json] = self._call(Request("GET", "/admin/brokers"))["brokers"]
        return brokers

    def controller(self) -> Json:
        """Return who controls the cluster, as the answering broker sees it."""
        return self._call(Request("GET", "/admin/leader"))

    def groups(self) -> List[str]:
        """Return the names of the consumer groups."""
        return [str(group["group_id"]) for group in self._call(Request("GET", "/groups"))["groups"]]

    def group(self, group: str) -> Json:
        """Describe one group: members, positions, lag."""
        return self._call(_group("GET", group))

    def alter_group(self, group: str, topic: str, **settings: Any) -> Json:
        """Change how the workers of a group take single records of a topic; neither needs workers yet. What is not named stays.

        Settings are `max_attempts` (10), `ack_wait_ms` (30000), `dead_letter_topic` (`<topic>.dead`), `ordered` (one record of a key at a
        time), `filter` (such as `[{"header": "kind", "equals": "mail"}]`; without `header` it is the key, and `prefix` does too) and
        `from_` (`earliest` or `latest`: where a group begins that has taken nothing yet).
        """
        return self._call(_alter_group(group, topic, settings))

    def delete_group(self, group: str) -> Json:
        """Delete a group without members, and its positions."""
        return self._call(_group("DELETE", group))


class AsyncAdmin:
    """As `Admin`, for asyncio."""

    def __init__(self, transport: Transport, http: httpx.AsyncClient) -> None:
        self._transport = transport
        self._http = http

    async def _call(self, request: Request) -> Json:
        answer: Json = await run_async(self._transport.call(request), self._http)
        return answer

    async def create_topic(
        self, name: str, *, partitions: Optional[int] = None, rf: Optional[int] = None, **settings: Any
    ) -> Json:
        """As `Admin.create_topic`."""
        return await self._call(_create(name, partitions, rf, settings))

    async def topics(self, *, internal: bool = False) -> List[Json]:
        """As `Admin.topics`."""
        topics: List[Json] = (await self._call(_topics(internal)))["topics"]
        return topics

    async def topic(self, name: str) -> Json:
        """As `Admin.topic`."""
        return await self._call(_topic("GET", name))

    async def alter_topic(self, name: str, **settings: Any) -> Json:
        """As `Admin.alter_topic`."""
        return await self._call(_alter(name, settings))

    async def delete_topic(self, name: str, *, if_empty: bool = False) -> Json:
        """As `Admin.delete_topic`."""
        return await self._call(_delete(name, if_empty))

    async def replicas(self, topic: str) -> Json:
        """As `Admin.replicas`."""
        return await self._call(Request("GET", f"/replicas/{segment(topic)}"))

    async def brokers(self) -> List[Json]:
        """As `Admin.brokers`."""
        brokers: List[Json] = (await self._call(Request("GET", "/admin/brokers")))["brokers"]
        return brokers

    async def controller(self) -> Json:
        """As `Admin.controller`."""
        return await self._call(Request("GET", "/admin/leader"))

    async def groups(self) -> List[str]:
        """As `Admin.groups`."""
        return [str(group["group_id"]) for group in (await self._call(Request("GET", "/groups")))["groups"]]

    async def group(self, group: str) -> Json:
        """As `Admin.group`."""
        return await self._call(_group("GET", group))

    async def alter_group(self, group: str, topic: str, **settings: Any) -> Json:
        """As `Admin.alter_group`."""
        return await self._call(_alter_group(group, topic, settings))

    async def delete_group(self, group: str) -> Json:
        """As `Admin.delete_group`."""
        return await self._call(_group("DELETE", group))
