#!/usr/bin/env python3
"""Writes the fixtures in `0.5.0/` with the program of that release: `make_0_5_0.py "$(scripts/released.sh a92b83d)"`.

It needs the packages confluent-kafka and boto3. The fixtures have the layout and the contents of those of 0.4.0, without Rust
programs, and also what the modules `keys_and_values`, `redrives` and `level_10` describe. `three-brokers/` has the volumes of
whole clusters.
"""

from __future__ import annotations

import os
import sys
from functools import partial

import keys_and_values
import level_10
import make_0_4_0 as previous
import redrives
import three_brokers
from make_0_2_0 import HERE, Broker, Json
from make_0_3_0 import Release, main

OUTPUT = HERE / "0.5.0"


def fill(program: str, broker: Broker) -> None:
    previous.fill(program, broker)
    keys_and_values.fill(broker)
    redrives.fill(broker)
    level_10.fill(broker)


def stored(broker: Broker) -> list[Json]:
    return [
        *previous.stored(broker),
        *keys_and_values.stored(broker),
        *redrives.stored(broker),
        *level_10.stored(broker),
    ]


def used(broker: Broker) -> list[Json]:
    return [
        *keys_and_values.published_over_http(broker),
        *keys_and_values.produced_over_kafka(broker),
        keys_and_values.exact_bytes(broker),
        *redrives.used(broker),
        *level_10.used(broker),
    ]


if __name__ == "__main__":
    released = os.path.abspath(sys.argv[1])
    release = Release(
        "a92b83d",
        OUTPUT,
        partial(fill, released),
        stored,
        previous.continued,
        used,
        level_10.ENVIRONMENT,
        has_rust_programs=False,
    )
    main(release, released)
    three_brokers.main(released, OUTPUT / "three-brokers")
