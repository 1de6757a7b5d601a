"""Backups in Azure Blob Storage and Google Cloud Storage. Every command has a cleared environment and a loopback endpoint."""

from __future__ import annotations

import base64
import json
import subprocess
from collections.abc import Callable
from contextlib import AbstractContextManager, closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from cluster import Cluster, program
from emulators import ACCOUNT, Store, azure, gcs, http, shared_access_signature

KEY = base64.b64encode(bytes(range(32))).decode()
PARTITIONS = range(3)


def attempt(store: Store, line: str, cluster: Cluster | None = None) -> subprocess.CompletedProcess[str]:
    """Run a command line, in which `URL` stands for the store's URL."""
    command = [program(), *line.replace("URL", store.url).split(), "--endpoint", store.endpoint, "-o", "json"]
    brokers = ["--brokers", cluster.url(1)] if cluster else []
    environment = store.environment | {"PUBSUB_BACKUP_KEY": KEY}
    return subprocess.run([*command, *brokers], env=environment, capture_output=True, text=True, check=False)


def run(store: Store, line: str, cluster: Cluster | None = None) -> Any:
    finished = attempt(store, line, cluster)
    assert finished.returncode == 0, finished.stderr
    return json.loads(finished.stdout)


def ids(store: Store, command: str) -> list[str]:
    return [backup["id"] for backup in run(store, f"backups {command} URL")]


def publish(cluster: Cluster, numbers: range) -> None:
    body = {"records": [{"key": f"key-{n}", "value": f"secret-{n:.<1000}"} for n in numbers]}
    for partition in PARTITIONS:
        http.post(f"{cluster.url(1)}/topics/orders/publish?partition={partition}", json=body).raise_for_status()


def records(cluster: Cluster) -> list[dict]:
    url = f"{cluster.url(1)}/topics/orders/records?from=0&max_records=1000"
    pages = [http.get(f"{url}&partition={partition}").raise_for_status().json() for partition in PARTITIONS]
    return [record for page in pages for record in page["records"]]


@pytest.mark.parametrize("start", [azure, gcs])
def test_backups_are_encrypted_incremental_pruned_and_restored(
    start: Callable[[Path], AbstractContextManager[Store]], tmp_path: Path
) -> None:
    with start(tmp_path) as store, closing(Cluster(brokers=1)) as old, closing(Cluster(brokers=1)) as new:
        topic = {"name": "orders", "partitions": len(PARTITIONS)}
        http.post(f"{old.url(1)}/admin/topics?wait=ready", json=topic).raise_for_status()
        publish(old, range(100))
        unused = run(store, "backup URL", old)
        unused_objects = set(store.objects())
        full = run(store, "backup URL --full", old)
        publish(old, range(100, 110))
        increment = run(store, "backup URL", old)
        assert 0 < increment["uploaded_bytes"] < full["uploaded_bytes"] / 5

        assert ids(store, "list") == ids(store, "verify") == [unused["id"], full["id"], increment["id"]]
        for name, content in store.objects().items():
            assert name.startswith(("prod/backups/", "prod/data/"))
            assert content.startswith(b"PSE1") and b"secret" not in content and b"orders" not in content, name

        pruned = run(store, "backups prune URL --keep 1ms")
        assert pruned == {"backups": [unused["id"], full["id"]], "objects": len(PARTITIONS)}
        assert unused_objects.isdisjoint(store.objects())
        assert ids(store, "verify") == [increment["id"]]

        run(store, "restore URL", new)
        assert len(records(new)) == 110 * len(PARTITIONS)
        assert records(new) == records(old)


def test_azure_takes_a_shared_access_signature_and_rejects_a_wrong_key(tmp_path: Path) -> None:
    with azure(tmp_path) as store, closing(Cluster(brokers=1)) as cluster:
        saved = run(store, "backup URL", cluster)
        # It only reads, because Azurite fails a batch of deletions that has an account's signature.
        token = {"AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT, "AZURE_STORAGE_SAS_TOKEN": shared_access_signature()}
        assert ids(replace(store, environment=token), "verify") == [saved["id"]]

        wrong = replace(store, environment=store.environment | {"AZURE_STORAGE_ACCOUNT_KEY": KEY})
        refused = attempt(wrong, "backups list URL")
        assert refused.returncode == 1 and "403 Forbidden" in refused.stderr and KEY not in refused.stderr, refused.stderr
