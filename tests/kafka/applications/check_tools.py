"""Kafka's command-line tools."""

from __future__ import annotations

import json
import re
from contextlib import closing

import pytest
from confluent_kafka import KafkaException, Producer
from system import DEADLINE, Programs, Target, pubsub

CLASSES = {
    "topics": "org.apache.kafka.tools.TopicCommand",
    "configs": "org.apache.kafka.tools.ConfigCommand",
    "consumer-groups": "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand",
    "share-groups": "org.apache.kafka.tools.consumer.group.ShareGroupCommand",
    "groups": "org.apache.kafka.tools.GroupsCommand",
    "get-offsets": "org.apache.kafka.tools.GetOffsetShell",
    "delete-records": "org.apache.kafka.tools.DeleteRecordsCommand",
    "leader-election": "org.apache.kafka.tools.LeaderElectionCommand",
    "reassign-partitions": "org.apache.kafka.tools.reassign.ReassignPartitionsCommand",
    "log-dirs": "org.apache.kafka.tools.LogDirsCommand",
    "cluster": "org.apache.kafka.tools.ClusterTool",
    "transactions": "org.apache.kafka.tools.TransactionsCommand",
    "acls": "org.apache.kafka.tools.AclCommand",
    "broker-api-versions": "org.apache.kafka.tools.BrokerApiVersionsCommand",
}
#: Some tools report an error and still exit with 0.
ERROR = re.compile(r"Error|Exception| failed|error: ")


class Tools:
    """Runs commands such as `topics --list`, and returns their output with single spaces."""

    def __init__(self, target: Target, programs: Programs) -> None:
        self._target, self._programs = target, programs
        self._settings = programs.properties("client", target.java)
        programs.java("tools", "Tools")

    def attempt(self, command: str) -> tuple[bool, str]:
        tool, *arguments = command.split()
        option = {"leader-election": "--admin.config", "cluster": "--config"}.get(tool, "--command-config")
        start = len(self._programs.printed("tools"))
        connection = ["--bootstrap-server", self._target.brokers, option, self._settings]
        words = [*connection, *arguments] if tool == "transactions" else [*arguments, *connection]
        self._programs.feed("tools", "\t".join([CLASSES[tool], *words]))

        def finished() -> list[str]:
            lines = self._programs.printed("tools")[start:]
            return lines if lines and lines[-1].startswith("exit ") else []

        *lines, status = self._programs.wait(f"{command} ends", finished)
        output = "\n".join(" ".join(line.split()) for line in lines if " WARN " not in line)
        print(f"$ {command}\n{output[:3000]}\n{status}")
        return status == "exit 0" and not ERROR.search(output), output

    def run(self, command: str) -> str:
        succeeded, output = self.attempt(command)
        assert succeeded, output
        return output

    def shows(self, command: str, pattern: str) -> None:
        """Repeat a command until its output matches: a change reaches the brokers one after the other."""
        self._programs.wait(f"{command} shows {pattern}", lambda: re.search(pattern, self.attempt(command)[1]))


@pytest.fixture
def tools(target: Target, programs: Programs) -> Tools:
    return Tools(target, programs)


def test_topics_and_configs(target: Target, tools: Tools) -> None:
    replicas = 1 if target.external else 3
    tools.run("topics --create --topic made --partitions 2 --replication-factor 3 --config segment.bytes=52428800")
    assert "already exists" in tools.attempt("topics --create --topic made")[1]
    tools.shows("topics --list", r"\bmade\b")
    tools.run("topics --alter --topic made --partitions 3")
    tools.shows("topics --describe --topic made", f"PartitionCount: 3 ReplicationFactor: {replicas} Configs: .*segment.bytes=52428800")
    tools.run("topics --describe --under-replicated-partitions")
    tools.run("configs --alter --topic made --add-config retention.ms=7200000,cleanup.policy=[compact,delete]")
    tools.shows("configs --describe --topic made", "(?s)cleanup.policy=compact,delete .*retention.ms=7200000 ")
    tools.run("configs --alter --topic made --delete-config retention.ms,cleanup.policy")
    tools.shows("configs --describe --topic made", r"are:\nsegment.bytes=52428800 [^\n]*\s*$")
    assert "max.message.bytes=" in tools.run("configs --describe --topic made --all")
    assert "num.partitions=1" in tools.run(f"configs --describe --broker {0 if target.external else 1} --all")
    tools.run("topics --delete --topic made")
    tools.shows("topics --describe --topic made", "does not exist")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_groups(target: Target, programs: Programs, tools: Tools, protocol: str) -> None:
    name = f"tools-{protocol}"
    target.create(name, 1)
    target.send(name, [{"value": "v"}] * 10)
    groups = f"consumer-groups --group {name}"
    tools.shows(f"{groups} --reset-offsets --topic {name} --to-offset 4 --execute", f"{name} {name} 0 4")
    with closing(target.consumer(name, **{"group.protocol": protocol})) as member:
        member.subscribe([name])
        assert programs.wait("it reads", lambda: member.consume(1, 0.1))[0].offset() == 4
        tools.shows(f"{groups} --describe", f"{name} {name} 0 4 10 6 .* rdkafka")
        assert re.search(f"rdkafka 1 .*{name}:0", tools.run(f"{groups} --describe --members --verbose"))
        assert "Stable 1" in tools.run(f"{groups} --describe --state")
        assert f"{name} Stable" in tools.run("consumer-groups --list --state stable")
        assert f"{name} {protocol.title()} consumer" in tools.run("groups --list")
        assert "GroupNotEmptyException" in tools.attempt(f"{groups} --delete")[1]
    tools.shows(f"{groups} --describe --state", "Empty 0")
    for option, offset in [("--to-latest", 10), ("--shift-by -3", 7), ("--to-datetime 2020-01-01T00:00:00.000", 0)]:
        tools.run(f"{groups} --reset-offsets --all-topics {option} --execute")
        assert target.committed(name, name) == {0: offset}
    tools.run(f"{groups} --delete")
    assert name not in tools.run("consumer-groups --list")
    tools.run(f"{groups} --reset-offsets --topic {name} --to-earliest --execute")
    assert "Successful" in tools.run(f"{groups} --delete-offsets --topic {name}")
    assert target.committed(name, name) == {}


def test_offsets_and_record_deletion(target: Target, programs: Programs, tools: Tools) -> None:
    target.create("trimmed", 1, {"retention.ms": "-1"})
    target.send("trimmed", [{"value": "v", "timestamp": 1_000 * (index + 1)} for index in range(10)])
    for time, offset in [("latest", 10), ("earliest", 0), ("max-timestamp", 9), ("2500", 2)]:
        assert f"trimmed:0:{offset}" in tools.run(f"get-offsets --topic trimmed --time {time}")
    offsets = {"version": 1, "partitions": [{"topic": "trimmed", "partition": 0, "offset": 6}]}
    assert "low_watermark: 6" in tools.run(f"delete-records --offset-json-file {programs.file('offsets.json', json.dumps(offsets))}")
    assert [message.offset() for message in target.read("trimmed")] == [6, 7, 8, 9]


def test_reassignment_and_election(target: Target, programs: Programs, tools: Tools) -> None:
    if target.external:
        pytest.skip("the external port shows a single broker")
    tools.run("topics --create --topic moved --replica-assignment 1:2")
    tools.shows("topics --describe --topic moved", "Leader: 1 Replicas: 1,2")
    target.send("moved", [{"value": "v"}] * 10)
    topics = programs.file("topics.json", json.dumps({"version": 1, "topics": [{"topic": "moved"}]}))
    assert "Proposed partition" in tools.run(f"reassign-partitions --generate --topics-to-move-json-file {topics} --broker-list 2,3")
    plan = {"version": 1, "partitions": [{"topic": "moved", "partition": 0, "replicas": [3, 1]}]}
    reassign = f"reassign-partitions --reassignment-json-file {programs.file('plan.json', json.dumps(plan))}"
    assert "Successfully started" in tools.run(f"{reassign} --execute")
    tools.shows(f"{reassign} --verify --preserve-throttles", "moved-0 is completed")
    # This also clears the throttles of brokers and topics.
    tools.run(f"{reassign} --verify")
    assert "No partition reassignments found" in tools.run("reassign-partitions --list")
    tools.run("leader-election --election-type preferred --topic moved --partition 0")
    tools.shows("topics --describe --topic moved", "Leader: 3 Replicas: 3,1")
    tools.run("leader-election --election-type preferred --all-topic-partitions")
    assert len(target.read("moved")) == 10
    assert '"partition":"moved-0"' in tools.attempt("log-dirs --describe --topic-list moved --broker-list 3")[1]


def test_transactions(target: Target, tools: Tools) -> None:
    target.create("held", 1)

    def begin(name: str) -> Producer:
        producer = target.producer(**{"transactional.id": name, "transaction.timeout.ms": 900_000})
        producer.init_transactions(DEADLINE)
        producer.begin_transaction()
        producer.produce("held", name)
        assert producer.flush(DEADLINE) == 0
        return producer

    producers = [begin("stuck"), begin("terminated")]
    target.send("held", [{"value": "plain"}])
    assert target.read("held") == []
    producer_id = re.search(r"stuck \d+ (\d+) Ongoing", tools.run("transactions list"))[1]
    assert re.search(f"stuck {producer_id} 0 Ongoing 900000 .* held-0", tools.run("transactions describe --transactional-id stuck"))
    partition = "--topic held --partition 0"
    assert re.search(f"^{producer_id} 0 .* 0$", tools.run(f"transactions describe-producers {partition}"), re.MULTILINE)
    # Their coordinators know both, so neither hangs.
    assert "held" not in tools.run(f"transactions find-hanging {partition} --max-transaction-timeout 0")
    tools.run(f"transactions abort {partition} --start-offset 0")
    tools.run("transactions forceTerminateTransaction --transactionalId terminated")
    tools.shows(f"transactions describe-producers {partition}", r"(?s)None.*None")
    assert [message.value() for message in target.read("held")] == [b"plain"]
    with pytest.raises(KafkaException, match="fenced"):
        producers[1].commit_transaction(DEADLINE)


def test_cluster(target: Target, tools: Tools) -> None:
    brokers = 1 if target.external else 3
    assert "Cluster ID: " in tools.run("cluster cluster-id")
    assert len(re.findall(r"^\d+ 127.0.0.1 ", tools.run("cluster list-endpoints"), re.MULTILINE)) == brokers
    assert tools.run("broker-api-versions").count("Produce(0): ") == brokers


def test_acls(target: Target, programs: Programs) -> None:
    if target.password:
        administrator = Target(target.cluster, pubsub(target.cluster, "token").strip())
        assert "operation=WRITE, permissionType=ALLOW" in Tools(administrator, programs).run("acls --list")
    else:
        assert "SecurityDisabledException" in Tools(target, programs).attempt("acls --list")[1]
