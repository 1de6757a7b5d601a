"""Runs each client as a small program, and observes the brokers over plain HTTP.

Every client has a driver with the same modes, `MODE BROKERS TOPIC [GROUP]`; for the CLI they are mapped to its commands.

- `publish`, `publish-once` (not idempotent): publishes each input line and prints `stored`, `unknown` or `failed`. `DEADLINE_MS` is
  the retry deadline.
- `publish-keyed`: publishes one input line with the idempotency key `KEY`, and the delay `DELAY_MS` if that is set. It prints the
  record's `PARTITION:OFFSET` and its id, as far as it has them, and then `stored` or `duplicate`.
- `leave`: prints each value, and at the value `stop` leaves its loop in the way `WAY` (see `WAYS`). `READER` is `poll`, `iterate` or
  `stream`. For a way that is a signal, it waits there for the signal.
- `stream`: prints each value of a stream.
- `consume`: prints each value, and exits with an error at the value `fail`. If `TOPIC` has a `*`, it prints `TOPIC<tab>VALUE`.
- `work`: prints `start VALUE ATTEMPT`, then `done VALUE`. `fail` raises an ordinary error and `panic` the worst that the language has,
  both with the text `boom`. `slow` takes a second and `hang` never ends. `GRACE_MS` is the grace period.
  With `PRIORITY`, it takes from the items of a selector in their order.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import tempfile
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx
from cluster import Cluster, eventually, program

CLIENTS = ("rust", "cli", "python-sync", "python-async", "javascript")
#: The clients that have streams, and that commit by themselves.
STREAMING = ("python-sync", "python-async", "javascript")
#: The ways of leaving a loop: an error that is not caught or is, `break`, `return`, closing the generator that holds the loop, and
#: cancelling its task. The others are signals.
WAYS = ("error", "caught", "break", "return", "generator", "cancel", "SIGINT", "SIGTERM", "SIGKILL")
HERE = Path(__file__).resolve().parent
HTTP = httpx.Client(trust_env=False, timeout=30)
TIMEOUT = 60

_CLI_HANDLER = """
value=$(cat); echo "start $value $PUBSUB_ATTEMPT"
case $value in
fail) echo boom >&2; exit 1 ;;
panic) echo boom >&2; kill -KILL $$ ;;
slow) sleep 1 ;;
hang) exec sleep 3600 ;;
esac
echo "done $value"
"""
#: The shell's `read` takes no more from the pipe than one line.
_CLI_READER = 'exec "$@" > >(while read -r value; do [ "$value" = fail ] && exit 1; echo "$value"; done)'
_CLI_OUTCOMES = {0: "stored", 3: "failed", 5: "unknown"}


def _command(client: str, mode: str, brokers: str, topic: str, group: str, settings: dict[str, Any]) -> list[str]:
    arguments = [mode, brokers, topic, *([] if mode.startswith("publish") else [group])]
    if client == "rust":
        return [os.environ.get("PUBSUB_RUST_DRIVER") or str(Path(program()).with_name("pubsub-scenario-driver")), *arguments]
    if client == "javascript":
        return ["node", str(HERE / "driver.cjs"), *arguments]
    if client != "cli":
        return [sys.executable, str(HERE / "driver.py"), client.split("-")[1], *arguments]
    cli, target = os.environ.get("PUBSUB_CLI") or program(), [topic, "--brokers", brokers]
    if mode == "consume":
        return ["bash", "-c", _CLI_READER, "bash", cli, "subscribe", *target, "--group-id", group]
    if mode == "work":
        grace = ["--grace-period", f"{settings['GRACE_MS'] // 1000}s"] if "GRACE_MS" in settings else []
        priority = ["--priority"] if "PRIORITY" in settings else []
        return [cli, "work", *target, "--group", group, *grace, *priority, "--exec", "sh", "-c", _CLI_HANDLER]
    if mode == "publish-keyed":
        delay = ["--delay", f"{settings['DELAY_MS'] // 1000}s"] if "DELAY_MS" in settings else []
        return [cli, "publish", *target, "--idempotency-key", settings["KEY"], *delay]
    once = ["--at-most-once"] if mode == "publish-once" else []
    return [cli, "publish", *target, *once, "--retry-for", str(settings.get("DEADLINE_MS", 30_000) // 1000)]


class Program:
    """A running driver."""

    def __init__(self, command: list[str], settings: dict[str, Any], is_cli: bool) -> None:
        self._is_cli = is_cli
        self._directory = tempfile.TemporaryDirectory(prefix="pubsub-scenario-")
        self._output, self._errors = Path(self._directory.name, "output"), Path(self._directory.name, "errors")
        environment = {**os.environ, **{name: str(value) for name, value in settings.items()}}
        with self._output.open("a") as output, self._errors.open("a") as errors:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=errors, env=environment, bufsize=0, start_new_session=True
            )

    @property
    def lines(self) -> list[str]:
        """What it has printed."""
        return self._output.read_text().splitlines()

    @property
    def errors(self) -> str:
        """What it has logged."""
        return self._errors.read_text()

    def send(self, value: str) -> None:
        """Give a publisher a value."""
        assert self.process.stdin
        self.process.stdin.write(f"{value}\n".encode())

    def outcome(self) -> str:
        """End a publisher's input, and return the outcome of the last value."""
        assert self.process.stdin
        self.process.stdin.close()
        status = self.process.wait(TIMEOUT)
        return _CLI_OUTCOMES.get(status, f"exit code {status}") if self._is_cli else self.lines[-1]

    def prints(self, line: str) -> None:
        """Wait for a line of output."""

        def printed() -> bool | None:
            ended = self.process.poll() is not None
            assert line in self.lines or not ended, f"it exited without printing {line!r:.200}"
            return line in self.lines or None

        eventually(f"it prints {line!r:.200}", printed, TIMEOUT)

    def logs(self, text: str) -> None:
        """Wait for a text in its log."""
        eventually(f"it logs {text!r}", lambda: text in self.errors or None)

    def terminate(self) -> None:
        """Send SIGTERM, and wait until it exits."""
        self.process.terminate()
        self.process.wait(TIMEOUT)

    def close(self) -> str:
        """Kill it and its children; return everything that it wrote."""
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()
        written = f"$ {' '.join(map(str, self.process.args))}\n{self._output.read_text()[-20_000:]}{self.errors}"  # type: ignore[arg-type]
        self._directory.cleanup()
        return written


class Topic:
    """A topic of one partition, and the groups that read it."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self.name = name
        self.readers, self.workers = f"{name}-readers", f"{name}-workers"
        self._cluster = cluster

    def _request(self, method: str, path: str, **more: Any) -> Any:
        # The last broker, because scenarios kill the first.
        response = HTTP.request(method, f"{self._cluster.urls[-1]}{path}", **more)
        assert response.is_success or method == "GET", response.text
        return response.json()

    def create(self, *values: str, **more: int) -> Topic:
        """Create it with some records."""
        settings = {"name": self.name, "partitions": 1, "replication_factor": len(self._cluster.urls), **more}
        self._request("POST", "/admin/topics?wait=ready", json=settings)
        if values:
            self.publish(*values)
        return self

    def publish(self, *values: str) -> None:
        """Append records."""
        self._request("POST", f"/topics/{self.name}/publish", json={"records": [{"value": value} for value in values]})

    def records(self, suffix: str = "") -> list[Any]:
        """Return its records, or those of the topic with this suffix."""
        return list(self._request("GET", f"/topics/{self.name}{suffix}/records?from=earliest&wait_ms=0").get("records", []))

    def holds(self, *values: str) -> None:
        """Wait until it holds exactly these values."""
        eventually(f"the topic holds {values}", lambda: [record["value"] for record in self.records()] == list(values) or None)

    def delayed(self) -> list[Any]:
        """Return its records that are not due yet."""
        return list(self._request("GET", f"/topics/{self.name}/delayed")["records"])

    def cancel(self, delayed_id: str) -> int:
        """Cancel delayed records, and return their number."""
        return int(self._request("DELETE", f"/topics/{self.name}/delayed/{delayed_id}")["cancelled"])

    def group(self, name: str) -> Any:
        """Describe a group; the result has a `code` if there is none."""
        return self._request("GET", f"/groups/{name}")

    def finished(self, group: str) -> int:
        """Return how many records a group has committed."""
        return sum(partition["committed"] + 1 for partition in self.group(group).get("partitions", []))

    def is_finished(self, group: str, count: int) -> None:
        """Wait until a group has committed so many records."""
        eventually(f"{group} has committed {count} records", lambda: self.finished(group) == count or None)

    def has_cluster_header(self) -> bool:
        """Return whether its brokers identify their cluster in every response; those of 0.2.0 do not."""
        return "x-pubsub-cluster-id" in HTTP.get(f"{self._cluster.url(1)}/admin/brokers").headers

    def configure(self, **settings: int) -> None:
        """Change the settings of its workers."""
        self._request("PATCH", f"/groups/{self.workers}", json={"topic": self.name, **settings})

    def take(self) -> list[tuple[str, int]]:
        """Return the value and attempt of the jobs that another worker gets now."""
        body = {"topic": self.name, "group_id": self.workers, "max_records": 10, "timeout_ms": 1_000}
        return [(record["value"], record["attempt"]) for record in self._request("POST", "/take", json=body)["records"]]


class Actor:
    """One client in one scenario, with a topic of its own."""

    def __init__(self, client: str, cluster: Cluster, other: Cluster | None) -> None:
        self.client = client
        self.cluster = cluster
        self.topic = Topic(cluster, client)
        #: The topic of the same name in the cluster whose address this one advertises.
        self.foreign = Topic(other or cluster, client)
        self._programs: list[Program] = []

    def start(self, mode: str, address: str | None = None, selector: str | None = None, **settings: int | str) -> Program:
        """Start the client with a single address, by default that of the first broker. `GROUP` replaces the topic's usual group."""
        group = str(settings.get("GROUP", self.topic.workers if mode == "work" else self.topic.readers))
        command = _command(self.client, mode, address or self.cluster.url(1), selector or self.topic.name, group, settings)
        self._programs.append(Program(command, settings, self.client == "cli"))
        return self._programs[-1]

    def publish_keyed(self, value: str, key: str, **settings: int) -> str:
        """Publish a value with an idempotency key; return all that the client wrote."""
        publisher = self.start("publish-keyed", None, None, KEY=key, **settings)
        publisher.send(value)
        assert publisher.outcome() in ("stored", "duplicate")
        return "\n".join([*publisher.lines, publisher.errors])

    def subtopic(self, suffix: str) -> Topic:
        """Return a further topic, which the pattern `CLIENT.*` matches."""
        return Topic(self.cluster, f"{self.client}.{suffix}")

    def close(self) -> str:
        """End its programs; return what they wrote."""
        return "\n".join(program.close() for program in self._programs)
