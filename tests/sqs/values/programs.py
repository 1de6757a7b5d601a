"""Runs the CLI, and the drivers of the JavaScript and Rust clients."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Literal

from cluster import program
from deployment import Deployment

type Language = Literal["javascript", "rust"]


def run_cli(site: Deployment, *arguments: str, given: bytes = b"") -> bytes:
    return _run(site, [program(), *arguments], given)


def run_driver(site: Deployment, language: Language, *arguments: str, given: bytes = b"") -> None:
    if language == "rust":
        driver = [Path(program()).with_name("pubsub-values-driver")]
    else:
        driver = ["node", Path(__file__).with_name("driver.mjs")]
    _run(site, [*driver, site.cluster.url(1), *arguments], given)


def _run(site: Deployment, command: list[str | Path], given: bytes) -> bytes:
    environment = {"PATH": os.environ["PATH"], "PUBSUB_TOKEN": site.key.token, "PUBSUB_BROKERS": site.cluster.url(1)}
    return subprocess.check_output(command, input=given, env=environment, timeout=120)
