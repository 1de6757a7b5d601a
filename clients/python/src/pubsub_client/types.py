"""The settings and results of the admin calls, for type checkers. At run time, all of them are plain dictionaries."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Literal, NotRequired, TypedDict

from .formats import KeyFormat, ValueFormat


class TopicOptions(TypedDict, total=False):
    """The settings that can be given when a topic is created, and changed later. None restores a default."""

    replication_factor: int | None
    min_isr: int | None
    retention_ms: int | None
    retention_bytes: int | None
    retention_groups: Sequence[str] | None
    keep_finished: bool
    follow_source_retention: bool
    compact: bool | None
    max_record_bytes: int | None
    dedup_window_ms: int | None
    compression: Literal["lz4", "zstd"] | None
    unclean_election: bool | None
    index_keys: bool | None
    value_format: ValueFormat | None
    key_format: KeyFormat | None
    validation: Literal["off", "report", "enforce"] | None
    schema: Mapping[str, Any] | None
    sqs: Mapping[str, Any] | None
    partitioner: Literal["crc32c", "murmur2"] | None
    kafka_settings: Mapping[str, str | None]
    owner: Any


class NewTopicSettings(TopicOptions, total=False):
    """The further arguments of `create_topic`."""

    owner_id: int | None


class TopicSettings(TopicOptions, total=False):
    """The arguments of `alter_topic`."""

    partitions: int | None
    rf: int | None


class Condition(TypedDict, total=False):
    """A condition of a queue's filter. Without `header`, it applies to the key."""

    header: str
    equals: str
    prefix: str


class QueueSettings(TypedDict, total=False):
    """The arguments of `alter_group`."""

    max_attempts: int | None
    ack_wait_ms: int | None
    dead_letter_topic: str | None
    dead_letter_retention_ms: int | None
    ordered: bool | None
    filter: Sequence[Condition] | None
    from_: Literal["earliest", "latest"] | None
    paused: bool | None
    fair: bool | None
    max_in_flight: int | None
    max_in_flight_per_key: int | None
    backoff_initial_ms: int | None
    backoff_multiplier: float | None
    backoff_max_ms: int | None
    backoff_jitter_percent: int | None
    rate_limit: int | None
    rate_period_ms: int | None
    dead_letters: Literal["own", "all"] | None
    defaults_only: bool


class TopicCreated(TypedDict):
    """The result of `create_topic`."""

    status: str
    topic: str
    id: str
    created: bool
    ready: NotRequired[bool]
    partitions: int
    replication_factor: int
    owner: NotRequired[Any]
    owner_id: int | None
    leader_id: int | None
    at: dict[str, int]
    warnings: NotRequired[list[str]]


class PartitionDescription(TypedDict):
    """The replicas and offsets of a partition."""

    id: int
    leader: int | None
    leader_epoch: int
    replicas: list[int]
    isr: list[int]
    adding: NotRequired[list[int]]
    removing: NotRequired[list[int]]
    former_min_isr: NotRequired[int]
    leads_in: NotRequired[int]
    log_start: NotRequired[int | None]
    high_watermark: NotRequired[int | None]
    log_end: NotRequired[int | None]
    lag: NotRequired[dict[str, int]]


class TopicDescription(TypedDict):
    """A topic. `config` omits most settings that have their default."""

    topic: str
    name: str
    id: str
    owner: int | None
    leader: int | None
    followers: list[int]
    replicas: list[int]
    isr: list[int]
    replica_count: int
    alive_brokers: list[int]
    partition_count: int
    replication_factor: int
    config: TopicOptions
    partitions: list[PartitionDescription]
    warnings: NotRequired[list[str]]


class TopicDeleted(TypedDict):
    """The result of `delete_topic`."""

    status: str
    topic: str
    id: str


class PurgedPartition(TypedDict):
    """The first offset that a purge has left."""

    partition: int
    log_start: int


class Purged(TypedDict):
    """The result of `purge_topic`."""

    topic: str
    partitions: list[PurgedPartition]


class ReplicaDescription(TypedDict):
    """A broker that holds a replica."""

    broker_id: int
    api_base: str
    is_owner: bool
    in_isr: bool


class TopicReplicas(TypedDict):
    """The result of `replicas`."""

    topic: str
    owner: int | None
    isr: list[int]
    replicas: list[ReplicaDescription]
    partitions: NotRequired[list[PartitionDescription]]


class BrokerDescription(TypedDict):
    """A registered broker."""

    broker_id: int
    api_base: str
    state: Literal["active", "fenced", "draining", "drained"]
    draining: NotRequired[bool]
    voter: bool
    controller: bool
    zone: NotRequired[str | None]
    sealed: NotRequired[bool | None]
    leads: int
    holds: int


class ControllerDescription(TypedDict):
    """The result of `controller`."""

    broker_id: int
    this_broker_is_leader: bool
    controller_id: int | None
    leader_id: int | None
    controller_epoch: int


class AssignedPartition(TypedDict):
    """A partition that a member reads."""

    topic: str
    partition: int


class MemberDetail(TypedDict):
    """A member of a group."""

    consumer_id: str
    assigned: list[AssignedPartition]
    expires_in_ms: int


class GroupPartition(TypedDict):
    """A group's progress in one partition."""

    topic: str
    partition: int
    committed: int
    next_offset: int
    high_watermark: int | None
    lag: int | None
    #: How many offsets retention or a purge has deleted before the group read them.
    missed: NotRequired[int]
    consumer_id: str | None
    stuck: bool
    #: For how long records have waited while the group made no progress. Absent below 30 s.
    stalled_ms: NotRequired[int]


class Blocked(TypedDict):
    """Why a queue delivers no further jobs."""

    cause: str
    partition: NotRequired[int | None]
    message: str


# `from` is a keyword, so a class cannot declare it.
_QueueStart = TypedDict("_QueueStart", {"from": Literal["earliest", "latest"]})


class GroupWork(_QueueStart):
    """The settings and the state of a group's queue on one topic."""

    topic: str
    max_attempts: int
    ack_wait_ms: int
    dead_letter_topic: str
    dead_letter_retention_ms: NotRequired[int | None]
    dead_letter_principal: NotRequired[Any]
    dead_letter_error: NotRequired[str | None]
    ordered: bool
    fair: NotRequired[bool]
    filter: NotRequired[list[Condition]]
    dead_letters: NotRequired[Literal["own", "all"]]
    paused: NotRequired[bool]
    max_in_flight: NotRequired[int]
    max_in_flight_per_key: NotRequired[int]
    backoff_initial_ms: NotRequired[int]
    backoff_multiplier: NotRequired[float]
    backoff_max_ms: NotRequired[int]
    backoff_jitter_percent: NotRequired[int]
    rate_limit: NotRequired[int]
    rate_period_ms: NotRequired[int]
    blocked: NotRequired[Blocked]
    waiting_workers: int
    out: int
    retries: int
    dying: int
    pending_dead_letters: NotRequired[int | None]
    pending_dead_letters_partial: NotRequired[bool]
    expired: int
    filtered: NotRequired[int]
    skipped_dead_letters: NotRequired[int]
    warnings: NotRequired[list[str]]


class GroupDetail(TypedDict):
    """The result of `group`."""

    group_id: str
    epoch: NotRequired[int]
    members: list[MemberDetail]
    partitions: list[GroupPartition]
    work: NotRequired[list[GroupWork]]
    selectors: NotRequired[list[dict[str, Any]]]
    assignment: NotRequired[dict[str, Any]]


class GroupDeleted(TypedDict):
    """The result of `delete_group`."""

    status: str
    group_id: str


class LagTotal(TypedDict):
    """The result of `lag`."""

    group: str
    topic: str
    lag: int
    paused: bool
    backlog: int


class JobsCancelled(TypedDict):
    """The result of `cancel_jobs`."""

    group: str
    topic: str
    cancelled: int
    in_flight: int


class SkippedDeadLetter(TypedDict):
    """A dead letter that a call has left as it is."""

    partition: int
    offset: int
    reason: str


class Redriven(TypedDict):
    """The result of `redrive`."""

    group: str
    topic: str
    redriven: int
    already_redriven: int
    discarded: NotRequired[int]
    processed: NotRequired[int]
    skipped: list[SkippedDeadLetter]


class Discarded(TypedDict):
    """The result of `discard_dead_letters`."""

    group: str
    topic: str
    discarded: int
    already_discarded: int
    already_redriven: int
    skipped: list[SkippedDeadLetter]
