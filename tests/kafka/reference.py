"""The two systems that the compatibility tests compare: Apache Kafka and Pubsub, both on loopback."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import httpx
from cluster import Cluster, eventually, free_port
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient

#: These programs end before thorough compilation pays off.
JVM = [
    "java",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Xmx1g",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
]
JAVA = [*JVM, "-cp", f"{os.environ['KAFKA_BUILT']}:{os.environ['KAFKA_JARS']}/*"]
#: The users that the differential test logs in as.
SCRAM_USERS = {"ann": "pencil", "bob": "pencil"}
SCRAM_MECHANISMS = ["SCRAM-SHA-256", "SCRAM-SHA-512"]
#: Kafka's `num.partitions`. The differential test raises it.
DEFAULT_PARTITIONS = os.environ.get("DEFAULT_PARTITIONS", "1")


class Pubsub(Cluster):
    """Three brokers that create topics on demand, as Kafka does by default."""

    def __init__(self, *arguments: Any, long_transactions: bool = False, **options: Any) -> None:
        self._long_transactions = long_transactions
        super().__init__(*arguments, **options)

    def _start(self, name: str, command: str, environment: dict[str, str]) -> None:
        # With the default timeouts, the load of many JVM threads on a small machine can cause a failover.
        more = {"PUBSUB_KAFKA_AUTO_CREATE_TOPICS": "true", "PUBSUB_TIMEOUT_SCALE": "3"}
        more["PUBSUB_KAFKA_NUM_PARTITIONS"] = DEFAULT_PARTITIONS
        more["PUBSUB_KAFKA_OUTSIDE_ADVERTISED"] = self.outside[1]
        if self._long_transactions:
            more["PUBSUB_TRANSACTION_MAX_TIMEOUT"] = "1h"
        if "BROKER_ID" in environment:
            more |= {"PUBSUB_ZONE": f"zone-{environment['BROKER_ID']}", "PUBSUB_KAFKA_FETCH_FROM_ZONE": "true"}
        super()._start(name, command, {**environment, **more})

    @property
    def sasl(self) -> str:
        """An address that accepts SASL."""
        return self.kafka[0]

    def add_scram_users(self) -> None:
        """Create the users that Kafka gets when its storage is formatted."""
        users = [{"name": name, "password": password} for name, password in SCRAM_USERS.items()]
        grant = {"scram_users": users, "topics": ["*"], "allow": ["read"]}
        httpx.put(f"{self.url(1)}/admin/grants/scram", json=grant, timeout=60, trust_env=False).raise_for_status()


class Kafka:
    """Brokers with ids from 1. The controller is the first of them, or a process of its own if that broker may fail."""

    def __init__(self, brokers: int = 3, separate_controller: bool = False, long_transactions: bool = False, acls: bool = False) -> None:
        self._acls = acls
        self._long_transactions = long_transactions
        self.directory = Path(tempfile.mkdtemp(prefix="pubsub-kafka-"))
        self.kafka = [f"127.0.0.1:{free_port()}" for _ in range(brokers)]
        self._sasl = [f"127.0.0.1:{free_port()}" for _ in range(brokers)]
        self.sasl = self._sasl[0]
        self._controller_id, self._controller = 0 if separate_controller else 1, f"127.0.0.1:{free_port()}"
        self._numbers = range(self._controller_id, brokers + 1)
        self._running: dict[int, subprocess.Popen[bytes]] = {}
        try:
            for number in self._numbers:
                self._format(number)
            self.heal()
        except BaseException:
            self.close()
            raise

    def _format(self, number: int) -> None:
        replicas = len(self.kafka)
        roles = {"broker": f"PLAINTEXT://{self.kafka[number - 1]},SASL_PLAINTEXT://{self._sasl[number - 1]}"} if number else {}
        if number == self._controller_id:
            roles["controller"] = f"CONTROLLER://{self._controller}"
        settings = {
            "node.id": number,
            "process.roles": ",".join(roles),
            "controller.quorum.voters": f"{self._controller_id}@{self._controller}",
            "controller.listener.names": "CONTROLLER",
            "listeners": ",".join(roles.values()),
            "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
            "log.dirs": self.directory / str(number),
            "num.partitions": DEFAULT_PARTITIONS,
            "broker.rack": f"zone-{number}",
            "replica.selector.class": "org.apache.kafka.common.replica.RackAwareReplicaSelector",
            "sasl.enabled.mechanisms": ",".join(["PLAIN", "OAUTHBEARER", *SCRAM_MECHANISMS]),
            "listener.name.sasl_plaintext.plain.sasl.jaas.config": (
                'org.apache.kafka.common.security.plain.PlainLoginModule required user_any="secret";'
            ),
            "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": (
                'org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub="any";'
            ),
            # Without this, a session outlasts its token.
            "listener.name.sasl_plaintext.oauthbearer.connections.max.reauth.ms": 3_600_000,
            # The durability that Pubsub has by default.
            "default.replication.factor": replicas,
            "min.insync.replicas": min(2, replicas),
            "offsets.topic.replication.factor": replicas,
            "transaction.state.log.replication.factor": replicas,
            "transaction.state.log.min.isr": min(2, replicas),
            # The rest only saves time.
            "offsets.topic.num.partitions": 3,
            "transaction.state.log.num.partitions": 1,
            "transaction.abort.timed.out.transaction.cleanup.interval.ms": 1000,
            "group.initial.rebalance.delay.ms": 0,
            "group.consumer.heartbeat.interval.ms": 1000,
            "group.consumer.min.heartbeat.interval.ms": 1000,
            "group.share.heartbeat.interval.ms": 500,
            "group.share.min.heartbeat.interval.ms": 500,
            "group.share.min.record.lock.duration.ms": 1000,
            "share.coordinator.state.topic.num.partitions": 1,
            "log.cleaner.backoff.ms": 500,
        }
        if self._long_transactions:
            settings["transaction.max.timeout.ms"] = 3_600_000
        if self._acls:
            settings["authorizer.class.name"] = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
            settings["super.users"] = "User:ANONYMOUS"
            settings["allow.everyone.if.no.acl.found"] = "true"
        users = []
        for mechanism in SCRAM_MECHANISMS:
            prefix = f"listener.name.sasl_plaintext.{mechanism.lower()}"
            settings[f"{prefix}.sasl.jaas.config"] = "org.apache.kafka.common.security.scram.ScramLoginModule required;"
            # Kafka allows re-authentication only in a session that expires.
            settings[f"{prefix}.connections.max.reauth.ms"] = 3_600_000
            for name, password in SCRAM_USERS.items():
                users += ["--add-scram", f"{mechanism}=[name={name},password={password}]"]
        file = self.directory / f"{number}.properties"
        file.write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
        with open(self.directory / f"{number}.log", "wb") as log:
            format_storage = ["kafka.tools.StorageTool", "format", "-t", "cHVic3ViLWJlbmNoLTAwMQ", "-c", file]
            subprocess.run([*JAVA, *format_storage, *users], stdout=log, check=True)

    def heal(self) -> None:
        """Resume or start every broker, and wait until all are known."""
        for number in self._numbers:
            if number not in self._running:
                command = [*JAVA, "Supervised", "kafka.Kafka", self.directory / f"{number}.properties"]
                with open(self.directory / f"{number}.log", "ab") as log:
                    self._running[number] = subprocess.Popen(command, stdout=log, stderr=log)
            self._running[number].send_signal(signal.SIGCONT)
        eventually("Kafka has started", self._ready, 300)

    def _ready(self) -> bool | None:
        for number, process in self._running.items():
            assert process.poll() is None, (self.directory / f"{number}.log").read_text()
        try:
            for address in self.kafka:
                admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
                if len(admin.list_topics(timeout=2).brokers) < len(self.kafka):
                    return None
        except KafkaException:
            return None
        return True

    def kill(self, number: int) -> None:
        """Kill a broker (SIGKILL)."""
        self._running[number].kill()
        self._running.pop(number).wait()

    def freeze(self, number: int) -> None:
        """Pause a broker (SIGSTOP) until the cluster is healed."""
        self._running[number].send_signal(signal.SIGSTOP)

    def close(self) -> None:
        """Stop all brokers and remove their files."""
        for number in list(self._running):
            self.kill(number)
        shutil.rmtree(self.directory, ignore_errors=True)
