#!/usr/bin/env python3
"""Check that a lookup among 5,000,000 keys takes at most twice as long as among 50,000, in a broker under 256 MiB.

Needs Linux, and 1 GB of free space in TMPDIR. PUBSUB_PROGRAM names the program; the broker listens on PORT_BASE
(28400). KEYS sets the number of keys in the large topic; the small one has a hundredth of them.
"""

from __future__ import annotations

import json
import os
import random
import statistics
import sys
import tempfile
import time
from pathlib import Path

from brokers import call, peak_mib, single_broker, wait_until

PORT = int(os.environ.get("PORT_BASE", "28400"))
LARGE = int(os.environ.get("KEYS", "5000000"))
TOPICS = {"small": LARGE // 100, "large": LARGE}
BATCH_RECORDS = 500
ROUNDS = 21
LOOKUPS_PER_ROUND = 200
RATIO_MAX = 2
MEMORY_MIB_MAX = 256


def fill(topic: str, keys: int) -> None:
    """Publish each key with its number as the value."""
    wait_until(lambda: call(PORT, "POST", f"/admin/topics?name={topic}&rf=1&wait=ready"), 60)
    path = f"/topics/{topic}/publish"
    for first in range(0, keys, BATCH_RECORDS):
        numbers = range(first, min(first + BATCH_RECORDS, keys))
        records = ",".join(f'{{"key":"customer-{number}","value":{number}}}' for number in numbers)
        call(PORT, "POST", path, f'{{"records":[{records}]}}'.encode())


def compact(topic: str, keys: int) -> None:
    """Have the whole topic compacted and indexed at the same time, which needs the most memory, and wait for both."""
    path = f"/topics/{topic}/publish"
    # Only the last round of compaction learns of this record, which replaces the one at offset 1.
    call(PORT, "POST", path, b'{"key": "customer-1", "value": 1}')
    call(PORT, "PATCH", f"/admin/topics/{topic}", b'{"compact": true}')
    second = f"/topics/{topic}/records?from=1&max_records=1"
    wait_until(lambda: json.loads(call(PORT, "GET", second))["records"][0]["offset"] > 1, 600)
    wait_until(lambda: look_up(topic, keys - 1), 600)


def look_up(topic: str, number: int) -> float:
    """Return the seconds that a lookup takes."""
    began = time.perf_counter()
    body = call(PORT, "GET", f"/topics/{topic}/keys/customer-{number}")
    seconds = time.perf_counter() - began
    if json.loads(body)["value"] != number:
        sys.exit(f"customer-{number} in {topic} returned {body.decode()}")
    return seconds


def measure() -> float:
    """Return the median ratio of rounds in which lookups of random keys alternate between the topics."""
    chooser = random.Random(1)
    rounds = []
    for _ in range(ROUNDS):
        pairs = [[look_up(topic, chooser.randrange(keys)) for topic, keys in TOPICS.items()] for _ in range(LOOKUPS_PER_ROUND)]
        rounds.append([statistics.median(times) for times in zip(*pairs, strict=True)])
    for keys, times in zip(TOPICS.values(), zip(*rounds, strict=True), strict=True):
        print(f"lookup among {keys:,} keys: {statistics.median(times) * 1_000:.3f} ms")
    return statistics.median(large / small for small, large in rounds)


def run(data: str, pid: int) -> bool:
    for topic, keys in TOPICS.items():
        began = time.monotonic()
        fill(topic, keys)
        filled = time.monotonic()
        compact(topic, keys)
        seconds = time.monotonic() - filled
        print(f"{keys:,} keys: published in {filled - began:.0f} s, compacted and indexed in {seconds:.0f} s", flush=True)
    ratio = measure()
    memory = peak_mib(pid)
    index_bytes = sum(file.stat().st_size for file in Path(data).glob("key-index.sqlite*"))
    print(f"key index: {index_bytes / 1e6:.1f} MB")
    print(f"ratio: {ratio:.2f} (limit {RATIO_MAX})")
    print(f"peak memory: {memory:.0f} MiB (limit {MEMORY_MIB_MAX})")
    return ratio <= RATIO_MAX and memory < MEMORY_MIB_MAX


def main() -> int:
    with tempfile.TemporaryDirectory() as data, single_broker(PORT, Path(data)) as pid:
        return 0 if run(data, pid) else 1


if __name__ == "__main__":
    sys.exit(main())
