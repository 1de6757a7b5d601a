"""Publish to and consume from a Pubsub cluster.

from pubsub_client import Client

with Client("http://127.0.0.1:8081") as client:
    client.producer("orders").publish({"n": 1}, key="user-1")
"""

from .admin import Admin, AsyncAdmin
from .client import AsyncClient, Client
from .consumer import AsyncConsumer, Consumer
from .delayed import DelayedRecord
from .errors import *  # noqa: F403
from .errors import __all__ as _errors
from .formats import KeyFormat, ValueFormat
from .history import History
from .json_form import JSON_NULL, ExactNumber
from .producer import AsyncProducer, PartiallyPublished, PartlyPublished, Producer
from .queues import DeadLetterRecord, JobDetail, OpenJob
from .records import Delivery, NewRecord, Record, TakenRecord, partition_of_key
from .retry import RetryPolicy
from .stream import AsyncStream, Stream
from .tokens import EndUserToken
from .transport import VERSION as __version__
from .transport import Settings
from .work import Dead, DeadLetter, Release, Retry, Snooze

__all__ = [
    "Admin",
    "AsyncAdmin",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncProducer",
    "AsyncStream",
    "Client",
    "Consumer",
    "Dead",
    "DeadLetter",
    "DeadLetterRecord",
    "DelayedRecord",
    "Delivery",
    "EndUserToken",
    "ExactNumber",
    "History",
    "JSON_NULL",
    "JobDetail",
    "KeyFormat",
    "NewRecord",
    "OpenJob",
    "PartiallyPublished",
    "PartlyPublished",
    "Producer",
    "Record",
    "Release",
    "Retry",
    "RetryPolicy",
    "Settings",
    "Snooze",
    "Stream",
    "TakenRecord",
    "ValueFormat",
    "__version__",
    "partition_of_key",
    *_errors,
]
