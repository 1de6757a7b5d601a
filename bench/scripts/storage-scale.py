#!/usr/bin/env python3
"""Check one broker with much data: startup, deletion, memory, retention, the sizing formula, and migration on a nearly full volume.

Needs Linux, and GIGABYTES (10) of free space in TMPDIR. The migration needs root, to mount a volume. PUBSUB_PROGRAM names the
program; the broker listens on PORT_BASE (28300). Arguments select checks by name.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from brokers import PROGRAM, call, peak_mib, single_broker, statistic, wait_until

PORT = int(os.environ.get("PORT_BASE", "28300"))
GIGABYTES = float(os.environ.get("GIGABYTES", "10"))
URL = f"http://127.0.0.1:{PORT}"
MB = 1_000_000
PARTITIONS = 3_000
RETENTION_SECONDS = 6


def disk_bytes(data: Path) -> int:
    total = 0
    for file in data.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_blocks * 512
    return total


def spread(topic: str, seconds: float) -> None:
    """Publish records of 1 kB, with keys that spread them over all partitions."""
    until, sent = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        records = [{"key": str(sent + index), "value": "x" * 1_000} for index in range(500)]
        call(PORT, "POST", f"/topics/{topic}/publish", json.dumps({"records": records}).encode())
        sent += len(records)


def fill(topic: str, records: int, value_bytes: int) -> None:
    """Publish one request of records without keys."""
    values = [{"value": "x" * (value_bytes - 2)}] * records
    call(PORT, "POST", f"/topics/{topic}/publish", json.dumps({"records": values}).encode())


def check(name: str, value: float, limit: float) -> bool:
    print(f"{name}: {value:.2f} (limit {limit})", flush=True)
    return value <= limit


def large_volume(data: Path) -> list[bool]:
    with single_broker(PORT, data) as pid:
        wait_until(lambda: call(PORT, "POST", "/admin/topics?name=large&rf=1"))
        call(PORT, "POST", "/admin/topics?name=small&rf=1&partitions=100")
        spread("small", 5)
        while disk_bytes(data) < GIGABYTES * 1_000 * MB:
            bulk = ["bench", "bulk", "--brokers", URL, "--topic", "large", "--clients", "2", "--bytes", "1000"]
            subprocess.run([PROGRAM, *bulk, "--seconds", "3"], check=True, stdout=subprocess.DEVNULL)
        results = [check("peak memory while filling, MiB", peak_mib(pid), 256)]
    with single_broker(PORT, data) as pid:
        read, before = statistic(pid, "io", "rchar"), disk_bytes(data)
        results.append(check(f"read at startup with {before // MB} MB, MB", read / MB, 100))
        wait_until(lambda: call(PORT, "DELETE", "/admin/topics/large"))
        began = time.monotonic()
        wait_until(lambda: len(list(data.glob("segments/*"))) < 20 and disk_bytes(data) < before / 10)
        seconds = time.monotonic() - began
        results.append(check("time to return a deleted topic's space, s", seconds, 20))
        results.append(check("read meanwhile, MB", (statistic(pid, "io", "rchar") - read) / MB, 20))
    return results


def retention(data: Path) -> list[bool]:
    with single_broker(PORT, data) as pid:
        settings = f"rf=1&partitions=1000&retention_ms={RETENTION_SECONDS * 1_000}"
        topics = [f"aged-{number}" for number in range(PARTITIONS // 1_000)]
        for topic in topics:
            wait_until(lambda topic=topic: call(PORT, "POST", f"/admin/topics?name={topic}&{settings}"))
        peaks = []
        for _ in range(12):
            sizes = []
            for topic in topics * 10:
                spread(topic, RETENTION_SECONDS / len(topics) / 10)
                sizes.append(disk_bytes(data))
            peaks.append(max(sizes) // MB)
        print(f"peak disk use in each retention period, MB: {peaks}")
        return [
            check("disk use in the last five periods / the five before", max(peaks[7:]) / max(peaks[2:7]), 1.3),
            check(f"peak memory with {PARTITIONS} partitions, MiB", peak_mib(pid), 256),
        ]


def sizing(data: Path) -> list[bool]:
    """Compare the size of segments with the formula of docs/operations/production.md."""
    results = []
    for batch, value_bytes in [(1, 100), (1, 1_000), (100, 100), (100, 1_000), (1, 8_200), (1, 20_000)]:
        directory = data / f"{batch}-{value_bytes}"
        with single_broker(PORT, directory), contextlib.closing(sqlite3.connect(directory / "pubsub.sqlite")) as catalog:
            wait_until(lambda: call(PORT, "POST", "/admin/topics?name=sized&rf=1&partitions=1000"))
            keys = 1 if batch > 1 else min(200, 200_000 // value_bytes)
            records = [{"key": f"{key:04}", "value": "x" * (value_bytes - 2)} for key in range(keys)] * batch
            body, moved = json.dumps({"records": records}).encode(), 0
            while not moved:
                call(PORT, "POST", "/topics/sized/publish", body)
                (moved,) = catalog.execute("SELECT count(*) FROM extent").fetchone()
            empty = "SELECT min((SELECT count(*) FROM head_0), (SELECT count(*) FROM head_1)) = 0"
            wait_until(lambda empty=empty: catalog.execute(empty).fetchone()[0])
            (stored,) = catalog.execute("SELECT sum(end_offset - start_offset) FROM extent").fetchone()
            ratio = disk_bytes(directory / "segments") / (stored * (4 + value_bytes + 21 + 110 / batch))
        limit = 2 if 2_000 < batch * value_bytes < 32_000 else 1.15
        results.append(check(f"batches of {batch} x {value_bytes} B: disk use / formula", ratio, limit))
    return results


@contextlib.contextmanager
def mounted(data: Path, size: int) -> Iterator[Path]:
    image, volume = data / "image", data / "volume"
    volume.mkdir()
    with image.open("wb") as file:
        file.truncate(size)
    subprocess.run(["mkfs.ext4", "-q", "-m", "0", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, volume], check=True)
    try:
        yield volume
    finally:
        subprocess.run(["umount", volume], check=True)


def migration(data: Path) -> list[bool]:
    """Fill a volume to 90 % with release 0.2.0, and let this one migrate it while records arrive."""
    released = subprocess.check_output([Path(__file__).resolve().parents[2] / "scripts/released.sh", "6317a83"], text=True).strip()
    with mounted(data, 1_000 * MB) as volume:
        published = 0
        with single_broker(PORT, volume, released):
            wait_until(lambda: call(PORT, "POST", "/admin/topics?name=old&rf=1&partitions=10"))
            while (usage := shutil.disk_usage(volume)).free > usage.total / 10:
                fill("old", 100, 10_000)
                published += 100
        with single_broker(PORT, volume):
            began, old_file = time.monotonic(), volume / "segments/00000000.sqlite"
            while old_file.exists() and time.monotonic() - began < 600:
                fill("old", 1, 100)
                published += 1
                time.sleep(0.1)
            seconds = time.monotonic() - began
        inspect = [PROGRAM, "inspect", "--data", str(volume)]
        subprocess.run([*inspect, "--verify"], check=True)
        listed = json.loads(subprocess.check_output([*inspect, "--topic", "old", "-o", "json"]))
        missing = abs(published - sum(replica["records"] for replica in listed))
        return [check("migration of a 90 % full volume, s", seconds, 599), check(f"missing of {published} records", missing, 0)]


def main() -> int:
    results = []
    measures = {measure.__name__: measure for measure in (large_volume, retention, sizing, migration)}
    for name in sys.argv[1:] or measures:
        with tempfile.TemporaryDirectory() as data:
            results += measures[name](Path(data))
    return int(not all(results))


if __name__ == "__main__":
    sys.exit(main())
