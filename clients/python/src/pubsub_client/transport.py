"""One request to whichever broker answers: rotation, retries, time limits, and outcomes told apart.

A try goes to the broker that answered last. Brokers that can't be reached or can't serve now are passed over at once; only
after each was tried is there a wait. A try whose outcome is not known is repeated only if the request may be made twice.
"""

from __future__ import annotations

import copy
import itertools
import json
import logging
import math
import os
import re
import secrets
import time
from dataclasses import dataclass, field, replace
from typing import Any, Iterable, Iterator, Mapping, Optional, Tuple, Union
from urllib.parse import quote

from . import checks
from .brokers import BrokerBook
from .credentials import Bearer
from .errors import (
    GroupBusy,
    MalformedAnswer,
    MemberFenced,
    OutcomeUnknown,
    PubsubError,
    Refused,
    Unavailable,
    detail_text,
)
from .formats import KeyFormat, ValueFormat, format_fields
from .gaps import READ_MS
from .identity import CLUSTER_HEADER
from .json_form import from_json, to_json, with_value_texts
from .retry import Backoff, RetryPolicy
from .selection import FILTERS
from .steps import Answer, Lost, Pause, Steps, Try, send

VERSION = "0.6.0"
_LOG = logging.getLogger("pubsub_client")
#: After so many seconds without success the caller is told why it waits. Elections take less.
_SILENCE_MAX = 5.0
_FOREIGN_TEXT_MAX = 200
#: A longer token for an end user goes into the body, because proxies limit the size of headers.
_HEADER_TOKEN_MAX = 4_096
#: How much less than this client a broker waits, in seconds, and how long it does at most.
_ANSWER_WAY = 1.0
_TIMEOUT_MAX = 60.0
#: Whoever would wait longer for one answer, in seconds, has given milliseconds.
_WAIT_MAX = 900
#: How a broker before 0.4.0 rejects a selector in place of a topic's name.
_SELECTOR_AS_NAME = re.compile(r'there is no topic "[^"]*[*,]')
#: The name of this feature in the error for a broker before 0.5.0.
_FORMATS = "value_format and key_format"


@dataclass(frozen=True)
class Settings:
    """How a client reaches its brokers; times are in seconds."""

    #: Longest wait for a connection.
    connect_timeout: float = 2.0
    #: Longest wait for an answer that is no long-poll.
    answer_timeout: float = 10.0
    #: Between tries.
    retry: RetryPolicy = field(default_factory=RetryPolicy)
    #: Lets the program in where brokers ask who it is; if not given, what `PUBSUB_TOKEN` or the pod has. An empty one keeps the token
    #: that opens the Kubernetes API from being shown.
    token: Optional[str] = field(default=None, repr=False)
    #: Timeout for a response, except for long polls. The standard name of `answer_timeout`, which it overrides.
    response_timeout: Optional[float] = None
    #: Whether to create OpenTelemetry spans, if the application has set a tracer provider.
    tracing: bool = True

    def __post_init__(self) -> None:
        checks.flag("tracing", self.tracing)
        if self.response_timeout is not None:
            checks.seconds("response_timeout", self.response_timeout, _WAIT_MAX)
            object.__setattr__(self, "answer_timeout", self.response_timeout)
        checks.seconds("connect_timeout", self.connect_timeout, _WAIT_MAX)
        checks.seconds("answer_timeout", self.answer_timeout, _WAIT_MAX)
        if not isinstance(self.retry, RetryPolicy):
            raise TypeError(f"retry is {self.retry!r}: expected a RetryPolicy")
        if self.token is not None and not isinstance(self.token, str):
            raise TypeError("token is not a string: pass the output of `pubsub token`")


@dataclass(frozen=True)
class Request:
    """One request, before it is known which broker it will go to."""

    method: str
    path: str
    query: Mapping[str, object] = field(default_factory=dict)
    #: Sent as JSON; bytes are JSON already.
    body: Optional[object] = None
    headers: Mapping[str, str] = field(default_factory=dict)
    #: Whether doing it twice is the same as doing it once.
    repeatable: bool = True
    #: Whether it was sent before, with an unknown outcome.
    is_repeat: bool = False
    patience: Optional[float] = None
    deadline: Optional[float] = None
    #: Whether the broker is told how long it may wait (`timeout_ms`): its answer must come before nobody waits for it.
    bounded: bool = False
    #: A feature that the request needs and that older brokers lack. Such brokers are passed over.
    feature: Optional[str] = None
    #: Whether the response holds records.
    has_records: bool = False


@dataclass(frozen=True)
class Reply:
    """An answer of success."""

    broker: str
    answer: Answer
    #: How many tries failed before this one.
    retries: int
    #: How many of them may have been carried out all the same.
    unknown_tries: int
    has_records: bool = False

    def json(self) -> Any:
        """Return the body; raise MalformedAnswer if it is no JSON."""
        try:
            text = self.answer.body.decode()
            return from_json(with_value_texts(text) if self.has_records else text)
        except ValueError as error:
            raise MalformedAnswer(self.broker, str(error)) from error


@dataclass(frozen=True)
class Failure:
    """What a try that got no answer to keep means."""

    #: `no`: nothing was done and no try will change that. `again`: another broker may do it. `slow`: the same one will do
    #: it later. `unknown`: it may have been done.
    verdict: str
    what: str
    problem: Optional[Mapping[str, Any]] = None
    #: A learned address failed the check of its cluster id, so the request itself was not sent.
    skipped: bool = False
    #: The broker is too old for the request. During an upgrade, another one may not be.
    is_outdated: bool = False

    @property
    def at_least(self) -> float:
        """How many seconds a broker asked to be left alone."""
        wait = (self.problem or {}).get("retry_after_ms")
        return wait / 1000.0 if isinstance(wait, (int, float)) else 0.0


def segment(name: str) -> str:
    """Escape one segment of a path. An empty one would address something else, and httpx would resolve `.` and `..`."""
    checks.name("name", name)
    return name.replace(".", "%2E") if name in (".", "..") else quote(name, safe="")


def judge(status: int, problem: Mapping[str, Any]) -> str:
    """Decide what an answer other than success means.

    A broker says itself whether the outcome is known. Where it does not (another version), 5xx means not known, but for
    503: a broker answers it before anything is done. A proxy also does when the connection to the broker broke after the
    request was sent, so that without a code of the API every 5xx means not known.
    """
    ambiguous = problem.get("ambiguous")
    if ambiguous is True or (status >= 500 and ambiguous is None and problem.get("code") == "OTHER"):
        return "unknown"
    if status == 429:
        return "slow"
    # Out of order: a leader that was replaced and does not know it lacks what its successor took.
    if (status == 409 and problem.get("code") == "OUT_OF_ORDER") or status in (503, 421, 425):
        return "again"
    if status in (502, 504) and ambiguous is False:
        return "again"
    return "unknown" if status >= 500 and status != 507 and ambiguous is None else "no"


def problem_of(answer: Answer) -> dict[str, Any]:
    """Read an error answer; one that is no problem comes from something between client and broker."""
    try:
        problem = json.loads(answer.body)
    except ValueError:
        problem = None
    if not isinstance(problem, dict) or not isinstance(problem.get("code"), str):
        problem = {"code": "OTHER", "detail": _foreign_detail(answer)}
    problem["status"] = answer.status
    after = answer.headers.get("retry-after", "")
    if "retry_after_ms" not in problem and after.isdigit():
        problem["retry_after_ms"] = int(after) * 1000
    return problem


def _lacks_feature(request: Request, answer: Answer) -> bool:
    """Return whether a response shows that the broker is too old for a request."""
    if request.feature is None:
        return False
    if 200 <= answer.status < 300:
        # Brokers of 0.1.0 ignore a filter instead of rejecting it. Like those of 0.2.0, they send no cluster id.
        return request.feature in (FILTERS, _FORMATS) and not answer.headers.get(CLUSTER_HEADER)

    problem = problem_of(answer)
    detail = problem.get("detail")
    faults = detail if isinstance(detail, list) else []
    has_unknown_field = any(isinstance(fault, Mapping) and fault.get("type") == "extra_forbidden" for fault in faults)
    return has_unknown_field or problem["code"] == "ROUTE_NOT_FOUND" or bool(_SELECTOR_AS_NAME.search(detail_text(detail)))


def _unsupported(broker: str, request: Request, answer: Answer) -> Failure:
    release = "0.5.0" if request.feature == _FORMATS else "0.4.0"
    detail = f"{broker} does not support {request.feature}: upgrade all brokers to {release} or later"
    if answer.status < 300:
        detail += f", and let proxies pass the response header {CLUSTER_HEADER}"
    return Failure("no", detail, {"code": "UNSUPPORTED", "status": 422, "detail": detail}, is_outdated=True)


def _foreign_detail(answer: Answer) -> str:
    if 300 <= answer.status < 400:
        place = answer.headers.get("location", "elsewhere")
        return f"got a redirect to {place}, but this client does not follow redirects: use the address of a broker"
    text = answer.body.decode("utf-8", "replace")[:_FOREIGN_TEXT_MAX].strip()
    return text or f"status {answer.status} with an empty body"


class Transport:
    """Makes the steps of requests to a set of brokers."""

    def __init__(self, book: BrokerBook, settings: Settings, bearer: Optional[Bearer] = None) -> None:
        self.book = book
        self.settings = settings
        self._bearer = bearer or Bearer(settings.token)
        self._prefix = secrets.token_hex(8)
        self._numbers: Iterator[int] = itertools.count(1)
        self._formats: Mapping[str, str] = {}

    def fork(self) -> "Transport":
        """Return a transport that picks brokers on its own, among the same ones."""
        forked = Transport(self.book.copy(), self.settings, self._bearer)
        forked._formats = self._formats
        return forked

    def with_formats(self, value_format: Optional[ValueFormat], key_format: Optional[KeyFormat]) -> "Transport":
        """Return the same transport, for a reader that wants these formats instead of the topic's."""
        reading = copy.copy(self)
        reading._formats = format_fields(value_format, key_format)
        return reading

    def formatted(self, request: Request) -> Request:
        """Mark a request as one that returns records, and add the reader's formats."""
        request = replace(request, has_records=True)
        if not self._formats:
            return request
        if isinstance(request.body, Mapping):
            return replace(request, body={**request.body, **self._formats}, feature=_FORMATS)
        return replace(request, query={**request.query, **self._formats}, feature=_FORMATS)

    def request_id(self) -> str:
        """Return a name for one request in the logs of the brokers. Forked processes share the prefix."""
        return f"{self._prefix}{os.getpid():x}-{next(self._numbers)}"

    def avoid(self, broker: str) -> None:
        """Ask another broker next."""
        self.book.failed(broker, time.monotonic())
        self.book.identity.distrust(broker)
        # Move on now: the next request may come after the penalty is over.
        self.book.pick(time.monotonic())

    def pass_over(self, broker: str) -> Steps[None]:
        """As `avoid`, with a pause: there may be no other broker."""
        self.avoid(broker)
        yield Pause(self.settings.retry.first)

    def learn(self) -> Steps[None]:
        """Learn the addresses of all brokers from one that has just answered, once a client: one that is given is enough then."""
        known = self.book.known
        if known.asked:
            return
        # Nobody else asks meanwhile.
        known.asked = True
        answer: Optional[Mapping[str, Any]] = None
        try:
            answer = yield from self.json(Request("GET", "/admin/brokers", deadline=0.0))
        except Unavailable:
            return
        except PubsubError:
            # Something between client and broker keeps the addresses back, and will do so again.
            answer = {}
        finally:
            known.asked = answer is not None
        yield from self.add_brokers((answer or {}).get("brokers") or [])

    def add_brokers(self, brokers: Iterable[Mapping[str, Any]]) -> Steps[None]:
        """Remember the brokers that a response listed, and the cluster id that they must have: later nobody may be left to ask."""
        self.book.learn(str(broker["api_base"]) for broker in brokers)
        identity = self.book.identity
        if identity.id is None and len(self.book) > len(identity.given):
            yield from self._identify_cluster()

    def call(self, request: Request) -> Steps[Any]:
        """As `json`; then learn the other brokers."""
        body = yield from self.json(request)
        yield from self.learn()
        return body

    def json(self, request: Request) -> Steps[Any]:
        """Send a request and return the body of the answer."""
        reply = yield from self.send(request)
        return reply.json()

    def as_member(self, path: str, body: Mapping[str, Any], feature: Optional[str] = None, read_ms: Optional[str] = None) -> Steps[Any]:
        """Send what a member of a group asks for. One that is none any more is told so even if an earlier try may have been
        carried out: it learns what became of that when it joins again."""
        headers = {READ_MS: read_ms} if read_ms else {}
        try:
            return (yield from self.json(Request("POST", path, body=body, headers=headers, feature=feature)))
        except OutcomeUnknown as error:
            if isinstance(error.__cause__, (MemberFenced, GroupBusy)):
                raise error.__cause__ from None
            raise

    def send(self, request: Request) -> Steps[Reply]:
        """Send a request to one broker after the other until one answers; raise what the outcome was otherwise."""
        retry = self.settings.retry
        backoff = Backoff(retry, request.deadline)
        request_id = self.request_id()
        tries = unknown_tries = int(request.is_repeat)
        asked = outdated = 0
        told = False
        last: Optional[Failure] = None
        while True:
            broker = self.book.pick(time.monotonic())
            result = yield from self._attempt(broker, request, request_id)
            if isinstance(result, Answer):
                self.book.succeeded(broker)
                return Reply(broker, result, tries, unknown_tries, request.has_records)
            tries += 1
            if result.is_outdated:
                outdated += 1
                yield from self.learn()
                if outdated < len(self.book):
                    self.avoid(broker)
                    continue

            # An address that was skipped must not hide the error of one that was asked.
            last = result if last is None or last.skipped or not result.skipped else last
            if result.verdict == "no":
                refused = Refused.of(broker, result.problem or {})
                if unknown_tries == 0 or request.method == "GET":
                    raise refused
                raise OutcomeUnknown(result.what, request_id, result.problem) from refused
            if result.verdict == "unknown" and not request.repeatable:
                raise OutcomeUnknown(result.what, request_id, result.problem)
            unknown_tries += result.verdict == "unknown"
            at_least = result.at_least
            if result.verdict != "slow":
                at_least = min(at_least, retry.cap)
                self.avoid(broker)
                asked += 1
                if asked < len(self.book) and backoff.left() > 0:
                    continue
            asked = 0
            wait = backoff.next_wait(at_least)
            if wait is None:
                raise self._given_up(request, last, tries, unknown_tries, backoff, request_id)
            if not told and backoff.elapsed() > _SILENCE_MAX:
                told = True
                _LOG.warning("no broker has accepted the request for %.0f s; still retrying: %s", backoff.elapsed(), last.what)
            yield Pause(wait)

    @staticmethod
    def _given_up(
        request: Request, last: Failure, tries: int, unknown_tries: int, backoff: Backoff, request_id: str
    ) -> PubsubError:
        if unknown_tries > 0 and request.method != "GET":
            return OutcomeUnknown(last.what, request_id, last.problem)
        return Unavailable(tries, backoff.elapsed(), last.what)

    def _attempt(self, broker: str, request: Request, request_id: str) -> Steps[Union[Answer, Failure]]:
        identity = self.book.identity
        if identity.needs_check(broker, time.monotonic()):
            unusable = yield from self._check(broker, request.patience)
            if unusable:
                return Failure("again", unusable, skipped=broker not in identity.given)
        outcome = yield from self._exchange(broker, request, request_id)
        if isinstance(outcome, Lost):
            return Failure("unknown" if outcome.sent else "again", f"{broker}: {outcome.what}")
        found = outcome.headers.get(CLUSTER_HEADER)
        foreign = self._identified(broker, found, has_header=True) if found else None
        if not foreign and _lacks_feature(request, outcome):
            return _unsupported(broker, request, outcome)
        if not 200 <= outcome.status < 300:
            return Failure("again", foreign) if foreign else self.failure(broker, outcome)
        if not found:
            identity.trust(broker, time.monotonic(), has_header=False)
        if broker in identity.given:
            identity.lacks_header = not found
        return outcome

    def _exchange(self, broker: str, request: Request, request_id: str) -> Steps[Union[Answer, Lost]]:
        """Send a request to one broker; repeat it with the pod's token if the broker requires authentication."""
        one = self.fill(broker, request, request_id)
        outcome = yield from send(one)
        if isinstance(outcome, Lost) or outcome.status != 401 or "authorization" in one.headers:
            return outcome
        if problem_of(outcome)["code"] == "UNAUTHENTICATED" and self._bearer.headers(broker, asked=True):
            return (yield from send(self.fill(broker, request, request_id)))
        return outcome

    def _check(self, broker: str, patience: Optional[float] = None) -> Steps[Optional[str]]:
        """Ask an address for its cluster id. Return why it must not be used now, if so."""
        identity = self.book.identity
        is_given = broker in identity.given
        if not is_given and identity.id is None:
            yield from self._identify_cluster()
            if identity.id is None:
                return f"{broker} is not used yet: no configured broker has reported the expected cluster id"
        patience = min(patience or math.inf, self.settings.answer_timeout)
        # `/metadata` lists every topic, so it is read only from brokers that send no header.
        for path in ("/metadata",) if identity.lacks_header else ("/admin/brokers", "/metadata"):
            outcome = yield from self._exchange(broker, Request("GET", path, patience=patience), self.request_id())
            if isinstance(outcome, Lost):
                return f"{broker}: {outcome.what}"
            if found := outcome.headers.get(CLUSTER_HEADER):
                return self._identified(broker, found, has_header=True)
            if outcome.status != 200:
                return None if is_given else self.failure(broker, outcome).what
            body = outcome.body
        try:
            found = str(json.loads(body).get("cluster_id") or "")
        except (ValueError, AttributeError):
            return None if is_given else f"{broker} is not a Pubsub broker"
        return self._identified(broker, found, has_header=False)

    def _identify_cluster(self) -> Steps[None]:
        """Get the cluster id from a given address, beginning with the one in use."""
        identity = self.book.identity
        current = self.book.pick(time.monotonic())
        for broker in sorted(identity.given, key=lambda url: url != current):
            if identity.id is None:
                yield from self._check(broker)

    def _identified(self, broker: str, found: str, has_header: bool) -> Optional[str]:
        """Record the cluster id that an address reported. Return the error text if it is another cluster's."""
        identity = self.book.identity
        if broker not in identity.given and found != identity.id:
            return identity.reject(broker, found)
        if broker in identity.given and identity.adopt(broker, found):
            self.book.forget_learned()
        identity.trust(broker, time.monotonic(), has_header)
        return None

    def failure(self, broker: str, answer: Answer) -> Failure:
        """Tell what an answer other than success means; learn the leader from it."""
        problem = problem_of(answer)
        leader = problem.get("leader_api_base")
        if problem["code"] == "NOT_LEADER" and isinstance(leader, str):
            for url in self.book.learn([leader]):
                self.book.prefer(url)
        if problem["code"] == "UNAUTHENTICATED" and (withheld := self._bearer.withheld(broker)):
            problem["detail"] = f"{detail_text(problem.get('detail'))}; {withheld}"
        what = f"{broker}: {detail_text(problem.get('detail'))} ({answer.status} {problem['code']})"
        return Failure(judge(answer.status, problem), what, problem)

    def fill(self, broker: str, request: Request, request_id: str) -> Try:
        """Address a request to a broker."""
        patience = self.settings.answer_timeout if request.patience is None else request.patience
        query = dict(request.query)
        if request.bounded:
            query["timeout_ms"] = round(min(max(patience - _ANSWER_WAY, patience / 2), _TIMEOUT_MAX) * 1000)
        headers = {
            "x-request-id": request_id,
            "user-agent": f"pubsub-client-python/{VERSION}",
            **self._bearer.headers(broker),
            **self.book.identity.headers(broker),
            **request.headers,
        }
        body = None
        if request.body is not None:
            headers["content-type"] = "application/json"
            body = request.body if isinstance(request.body, bytes) else to_json(request.body)

        method, token = request.method, headers.get("authorization", "").partition(" ")[2]
        if method == "GET" and token.startswith("pste_") and len(token) > _HEADER_TOKEN_MAX:
            del headers["authorization"]
            headers["content-type"] = "application/vnd.pubsub.token"
            method, body = "POST", token.encode()
        return Try(
            method,
            f"{broker}{request.path}",
            query_of(query),
            headers,
            body,
            patience,
            self.settings.connect_timeout,
        )


def query_of(query: Mapping[str, object]) -> Tuple[Tuple[str, str], ...]:
    """Return parameters as they are sent: a list repeats its parameter, and None omits it."""
    lists = {name: value if isinstance(value, list) else [value] for name, value in query.items() if value is not None}
    return tuple((name, _text(value)) for name, values in lists.items() for value in values)


def _text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
