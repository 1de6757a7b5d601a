"""Random transactions of one transactional id, whose producer is killed, paused and replaced in the middle of them."""

from __future__ import annotations

import itertools
import random
import select
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from confluent_kafka import KafkaException, TopicPartition
from history import NO_OFFSET, History, OffsetRead, Transaction
from readers import Background
from reference import JAVA
from system import Target

TOPIC, PARTITIONS = "history", 4
#: The partitions for which a transaction commits offsets.
CONSUMED = [0, 1]
TRANSACTION_TIMEOUT = 10
#: Seconds after which a producer is restarted. librdkafka can block beyond its own timeouts, also with Kafka.
COMMAND_TIMEOUT = 30
#: Seconds, on average, between two faults of one producer.
FAULT_INTERVAL = 25
FAULTS = ["kill", "pause", "replace"]
COMMANDS = {
    "java": [*JAVA, "Supervised", "Transactor"],
    "librdkafka": [sys.executable, str(Path(__file__).with_name("transactor.py"))],
}
NUMBERS = itertools.count(1)


class Process:
    """A producer that performs one command at a time."""

    def __init__(self, command: list[str], log: Path) -> None:
        self._command, self._log = command, log
        self._launch()

    def _launch(self) -> None:
        self.ready = self.replaced = self.killed = False
        with open(self._log, "a") as errors:
            self._process = subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, bufsize=0)

    def start(self, command: str) -> None:
        self._process.stdin.write(f"{command}\n".encode())

    def result(self) -> str:
        if self.killed:
            return "killed"
        if not select.select([self._process.stdout], [], [], COMMAND_TIMEOUT)[0]:
            self.kill()
            self._launch()
            return "no response"
        line = self._process.stdout.readline().decode().strip()
        assert line, f"a producer has exited with {self._process.wait()}"
        return line

    def signal(self, number: int) -> None:
        self._process.send_signal(number)

    def kill(self) -> None:
        self.ready, self.killed = False, True
        with self._process:
            self._process.kill()


class Workload(Background):
    """Adds to a history until it is closed. It then leaves a transaction open, which the brokers must abort."""

    def __init__(self, client: str, name: str, target: Target, history: History, directory: Path, seed: str) -> None:
        self.name, self.group = name, f"group-of-{name}"
        self.commits = 0
        self.faults: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        #: Set whenever a commit starts.
        self.committing = threading.Event()
        self._command = [*COMMANDS[client], target.brokers, TOPIC, name, self.group, str(TRANSACTION_TIMEOUT * 1_000)]
        self._history, self._log, self._random = history, directory / f"{name}.log", random.Random(seed)
        levels = {True: "read_committed", False: "read_uncommitted"}
        settings = {"socket.timeout.ms": 5_000, "reconnect.backoff.max.ms": 1_000}
        self._consumers = {stable: target.consumer(self.group, **settings, **{"isolation.level": levels[stable]}) for stable in levels}
        self._processes: list[Process] = []
        super().__init__(self._work)

    def _work(self) -> None:
        with closing(self._consumers[True]), closing(self._consumers[False]):
            try:
                self._transact()
            finally:
                for process in self._processes:
                    process.kill()

    def _transact(self) -> None:
        faults = itertools.cycle(self._random.sample(FAULTS, len(FAULTS)))
        process = self._spawn()
        while not self.stopping.is_set():
            until = time.monotonic() + self._random.uniform(0.2, 1.8) * FAULT_INTERVAL
            while self._prepare(process) and time.monotonic() < until:
                finish(self._transaction(process, self._plan()))
            if not self.stopping.is_set():
                process = self._disturb(process, next(faults))
        if process.ready:
            transaction, steps = self._plan()
            finish(self._transaction(process, (transaction, [*steps[:-1], "flush"])))

    def _spawn(self) -> Process:
        self._processes = [*(one for one in self._processes if not one.killed), Process(self._command, self._log)]
        return self._processes[-1]

    def _initialize(self, process: Process) -> None:
        while not process.ready and not self.stopping.is_set():
            process.start("init")
            process.ready = self._succeeded(process, "init")

    def _prepare(self, process: Process) -> bool:
        """Get ready for a transaction, and read the offsets that the previous one has left. Return whether to continue."""
        self._initialize(process)
        self._read_offsets(stable=True)
        return not self.stopping.is_set()

    def _succeeded(self, process: Process, step: str) -> bool:
        result = process.result()
        if result not in ("ok", "killed"):
            self.errors[f"{step.split()[0]}: {result}"] += 1
        return result == "ok"

    def _read_offsets(self, stable: bool) -> None:
        try:
            found = self._consumers[stable].committed([TopicPartition(TOPIC, index) for index in CONSUMED], 2)
        except KafkaException:
            return
        if not any(one.error for one in found):
            offsets = [max(one.offset, NO_OFFSET) for one in found]
            self._history.offset_reads.append(OffsetRead(self.name, offsets, time.monotonic(), stable))

    def _plan(self) -> tuple[Transaction, list[str]]:
        chance = self._random.random
        partitions = self._random.choices(range(PARTITIONS), k=self._random.randint(2, 8))
        transaction = Transaction(next(NUMBERS), self.name, partitions, has_offsets=chance() < 0.7)
        steps = ["begin"]
        for index, partition in enumerate(partitions):
            steps.append(f"send {partition} {transaction.value(index)}")
            if chance() < 0.4:
                steps.append("flush")
        if transaction.has_offsets:
            steps.insert(self._random.randint(1, len(steps)), f"offsets {transaction.number} {' '.join(map(str, CONSUMED))}")
        return transaction, [*steps, "commit" if chance() < 0.7 else "abort"]

    def _transaction(self, process: Process, plan: tuple[Transaction, list[str]]) -> Iterator[None]:
        """Run a transaction, and yield while each step is in progress."""
        transaction, steps = plan
        self._history.transactions.append(transaction)
        for step in steps:
            if step in ("commit", "abort"):
                # This limits the rate, and gives readers time to get what they must not.
                time.sleep(self._random.uniform(0, 0.5))
                if transaction.has_offsets and self._random.random() < 0.2:
                    self._read_offsets(stable=False)
            if step == "commit":
                transaction.outcome, transaction.commit_at, transaction.fenced = "unknown", time.monotonic(), process.replaced
                self.committing.set()
            process.start(step)
            yield
            if not self._succeeded(process, step):
                self._recover(process, transaction)
                return
        if steps[-1] == "commit":
            transaction.outcome = "committed"
            self.commits += 1

    def _recover(self, process: Process, transaction: Transaction) -> None:
        """Do as an application does: abort, and create a new producer if that fails too."""
        if process.ready:
            process.start("abort")
            process.ready = self._succeeded(process, "abort")
            if process.ready:
                transaction.outcome = "aborted"

    def _disturb(self, process: Process, fault: str) -> Process:
        """Inject a fault during a transaction, often during its last step. Return the process to continue with."""
        plan = self._plan()
        running = self._transaction(process, plan)
        advance(running, self._random.choice([len(plan[1]), self._random.randint(2, len(plan[1]))]))
        time.sleep(self._random.uniform(0, 0.01))
        successor = process
        if fault == "kill":
            process.kill()
            successor = self._spawn()
        elif fault == "pause":
            process.signal(signal.SIGSTOP)
            self.stopping.wait(TRANSACTION_TIMEOUT + 3)
            process.signal(signal.SIGCONT)
        else:
            successor = self._replace(process, running)
        finish(running)
        self.faults[fault] += 1
        return successor

    def _replace(self, process: Process, running: Iterator[None]) -> Process:
        """Pause a producer, and let it continue while its successor is in the middle of a transaction."""
        process.signal(signal.SIGSTOP)
        successor = self._spawn()
        self._initialize(successor)
        if successor.ready:
            process.replaced = True
            plan = self._plan()
            succeeding = self._transaction(successor, plan)
            advance(succeeding, len(plan[1]) - 1)
            process.signal(signal.SIGCONT)
            finish(running)
            if process.ready:
                finish(self._transaction(process, self._plan()))
            finish(succeeding)
        process.kill()
        return successor


def advance(transaction: Iterator[None], steps: int) -> None:
    finish(itertools.islice(transaction, steps))


def finish(transaction: Iterator[None]) -> None:
    for _ in transaction:
        pass
