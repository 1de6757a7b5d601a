"""Follows guides as a new user would: saves their files in an empty folder, and runs their commands."""

from __future__ import annotations

import os
import re
import signal
import sqlite3
import subprocess
from contextlib import closing, suppress

import httpx
import pytest
from cluster import ROOT, Cluster, eventually, free_port

FILE = re.compile(r"^`([\w./]+)`:\n\n```\w+\n(.*?)^```$", re.MULTILINE | re.DOTALL)
COMMAND = re.compile(r"^\$ (.*)\n((?:[^$`].*\n)*)", re.MULTILINE)


class Reader:
    def __init__(self, cluster, folder):
        self.cluster, self.folder = cluster, folder
        self.web = f"127.0.0.1:{free_port()}"
        self.commands = {}
        self.started = []

    def open(self, page):
        text = (ROOT / page).read_text("utf-8")
        text = text.replace("http://127.0.0.1:8081", self.cluster.url(1)).replace("127.0.0.1:9092", self.cluster.kafka[0])
        text = text.replace("127.0.0.1:8000", self.web)
        for name, content in FILE.findall(text):
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(content)
        self.commands = dict(COMMAND.findall(text))
        return text

    def find(self, start):
        [command] = [command for command in self.commands if command.startswith(start)]
        return command

    def spawn(self, command):
        environment = {**os.environ, "PUBSUB_BROKERS": self.cluster.url(1), "no_proxy": f"127.0.0.1,{os.environ.get('no_proxy', '')}"}
        process = subprocess.Popen(
            command, shell=True, cwd=self.folder, env=environment, stdout=subprocess.PIPE, text=True, start_new_session=True
        )
        self.started.append(process)
        return process

    def output(self, command):
        process = self.spawn(command)
        printed, _ = process.communicate()
        assert process.returncode == 0, command
        return printed

    def run(self, start):
        """Run a command to its end, and compare what it prints, if the page shows that."""
        command = self.find(start)
        printed, shown = self.output(command), self.commands[command]
        assert not shown or printed.strip() == shown.strip()

    def start(self, start, line=None):
        """Start a command that keeps running, and wait until it has printed the line that the page shows."""
        command = self.find(start)
        process = self.spawn(command)
        line = line or self.commands[command]
        assert not line or line in process.stdout, f"{command} did not print {line}"
        return process

    def values(self, topic):
        records = httpx.get(f"{self.cluster.url(1)}/topics/{topic}/records", trust_env=False).json()["records"]
        return [record["value"] for record in records]

    def close(self):
        for process in self.started:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()


@pytest.fixture
def reader(tmp_path):
    with closing(Cluster(brokers=1)) as cluster, closing(Reader(cluster, tmp_path)) as reader:
        yield reader


def start_django(reader):
    reader.open("docs/guides/web-jobs.md")
    reader.run("pubsub topic create")
    reader.run("pubsub group set")
    reader.start("python -m django")

    def is_listening():
        with suppress(httpx.ConnectError):
            return httpx.get(f"http://{reader.web}", trust_env=False)

    eventually("the web server listens", is_listening)


def test_django_publishes_one_job_for_a_form_that_is_submitted_twice(reader):
    start_django(reader)
    reader.run("curl")
    reader.run("curl")
    assert reader.values("signups") == [{"email": "ada@example.org"}]
    reader.start("python worker.py", "Welcome, ada@example.org\n")


def test_django_cancels_only_the_job_that_an_id_was_returned_for(reader):
    def post(view, **form):
        return httpx.post(f"http://{reader.web}/{view}", data=form, trust_env=False)

    start_django(reader)
    reader.run("curl")
    reader.run("job=")
    assert post("cancel", job="0:0").status_code == 404

    job = post("signup", email="cy@example.org", form_id="1").json()["job"]
    assert [post("cancel", job=job).json()["cancelled"] for _ in range(2)] == [True, False]
    assert reader.output("pubsub work signups --group mailers --until-empty --exec cat").strip() == '{"email":"ada@example.org"}'


def test_the_outbox_publishes_an_event_once_although_its_row_survives_a_crash(reader):
    reader.open("docs/guides/outbox.md")
    reader.run("pubsub topic create")
    reader.run("python order.py")

    with closing(sqlite3.connect(reader.folder / "shop.db", isolation_level=None)) as database:

        def rows():
            return database.execute("SELECT * FROM outbox").fetchall()

        [row] = rows()
        reader.start("python relay.py")
        reader.run("pubsub subscribe")
        eventually("the row is deleted", lambda: not rows() or None)

        database.execute("INSERT INTO outbox VALUES (?, ?, ?, ?)", row)
        eventually("the row is relayed again", lambda: not rows() or None)
    assert reader.values("orders") == [{"ordered": "tea"}]


def test_every_command_in_the_table_for_other_systems_works(reader):
    commands = re.findall(r"^\| [^|]+ \| `(pubsub [^`]+)`", reader.open("docs/reference/coming-from.md"), re.MULTILINE)
    printed = [reader.output(command).strip() for command in commands]
    assert printed.count("hello") == 3


def test_the_readme_reads_one_record_in_three_ways(reader):
    reader.open("README.md")
    reader.output("pubsub topic create demo-topic")
    for command in ["pubsub publish", "kcat", "pubsub work"]:
        reader.run(command)
    events = reader.start("curl -N", "event: record\n").stdout
    assert events.readline().startswith("id: pA@")
    assert events.readline().endswith('"key":null,"value":{"item":"tea"},"headers":{}}\n')


def test_spring_boot_receives_what_it_publishes(reader):
    reader.open("docs/guides/spring-boot.md")
    reader.start("mvn")


def test_golang_receives_what_it_publishes(reader):
    reader.open("docs/guides/go.md")
    for command in ["pubsub topic create", "go mod init", "go get"]:
        reader.run(command)
    reader.start("go run")
