"""A temporary cluster of real brokers, for the tests of applications."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

__all__ = ["LocalCluster", "local_cluster"]


@dataclass(frozen=True)
class LocalCluster:
    """The addresses of a running cluster."""

    #: The brokers' HTTP addresses, for `Client`.
    urls: list[str]
    #: The brokers' Kafka addresses, separated by commas, for `bootstrap.servers`.
    bootstrap_servers: str
    #: The data directory. The brokers' logs are in its subdirectory `log`.
    data: Path


@contextmanager
def local_cluster(
    brokers: int = 1, *, program: str | None = None, env: Mapping[str, str | int] | None = None
) -> Iterator[LocalCluster]:
    """Run `pubsub local` on free ports, without topics. Leaving the block stops it and deletes its data.

    `program` defaults to the variable `PUBSUB_PROGRAM`, and then to `pubsub` on the `PATH`. `env` adds to the
    environment of the brokers. Raises `RuntimeError` if the cluster does not start.
    """
    program = program or os.environ.get("PUBSUB_PROGRAM") or "pubsub"
    settings = {name: str(value) for name, value in (env or {}).items()}

    with tempfile.TemporaryDirectory(prefix="pubsub-") as directory:
        data = Path(directory, "data")
        log = Path(directory, "local.log")
        command = [program, "local", "--free-ports", "--stop-on-stdin-eof", "--output=json", "--topic="]
        command += [f"--brokers={brokers}", f"--data={data}"]

        try:
            with log.open("wb") as errors:
                process = subprocess.Popen(
                    command,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=errors,
                    env={**os.environ, **settings},
                )
        except OSError as error:
            raise RuntimeError(f"cannot run {program}: install it, or set PUBSUB_PROGRAM") from error

        with process:
            try:
                assert process.stdout is not None
                # The program exits if its brokers do not become ready in time, so this does not wait forever.
                line = process.stdout.readline()
                if not line:
                    raise RuntimeError(f"the cluster did not start: {log.read_text(errors='replace').strip()}")

                started = json.loads(line)["brokers"]
                yield LocalCluster(
                    urls=[broker["url"] for broker in started],
                    bootstrap_servers=",".join(broker["kafka"] for broker in started),
                    data=data,
                )
            finally:
                # Closing the input is not enough: a process that the test has forked may still hold it open.
                process.terminate()
