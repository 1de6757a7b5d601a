"""Emulators of Azure Blob Storage and Google Cloud Storage on loopback, each with one empty bucket."""

from __future__ import annotations

import base64
import hmac
import json
import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlencode
from xml.etree import ElementTree

import httpx
from cluster import READY_DEADLINE, eventually, free_port

BUCKET = "backups"
ACCOUNT = "tests"
ACCOUNT_KEY = b"a key for the emulator only"

http = httpx.Client(trust_env=False, timeout=60)


@dataclass
class Store:
    url: str
    endpoint: str
    #: Without credentials, a command would ask the cloud's metadata service for some.
    environment: dict[str, str]
    #: Returns the content of each object by its name, without using `pubsub`.
    objects: Callable[[], dict[str, bytes]]


@contextmanager
def emulator(directory: Path, port: int, arguments: str, **environment: str) -> Iterator[None]:
    command = [os.environ["STORE_EMULATOR"], *arguments.split()]
    with subprocess.Popen(command, cwd=directory, env={"PATH": os.environ["PATH"], **environment}) as process:

        def response() -> httpx.Response | None:
            assert process.poll() is None, "the emulator has ended"
            try:
                return http.get(f"http://127.0.0.1:{port}/")
            except httpx.TransportError:
                return None

        try:
            eventually("the emulator responds", response, READY_DEADLINE)
            yield
        finally:
            process.kill()


def shared_access_signature() -> str:
    """Return a token with all rights to the account's blobs."""
    rights, expiry, version = "rwdlc", "2999-01-01T00:00:00Z", "2021-08-06"
    signed = f"{ACCOUNT}\n{rights}\nb\nsco\n\n{expiry}\n\n\n{version}\n\n"
    signature = base64.b64encode(hmac.digest(ACCOUNT_KEY, signed.encode(), "sha256"))
    return urlencode({"sp": rights, "ss": "b", "srt": "sco", "se": expiry, "sv": version, "sig": signature})


@contextmanager
def azure(directory: Path) -> Iterator[Store]:
    port, key, token = free_port(), base64.b64encode(ACCOUNT_KEY).decode(), shared_access_signature()
    endpoint = f"http://127.0.0.1:{port}/{ACCOUNT}"
    container = f"{endpoint}/{BUCKET}"

    def objects() -> dict[str, bytes]:
        listing = http.get(f"{container}?restype=container&comp=list&{token}").raise_for_status()
        names = [name.text for name in ElementTree.fromstring(listing.content).iter("Name")]
        return {name: http.get(f"{container}/{name}?{token}").raise_for_status().content for name in names}

    arguments = f"--blobHost 127.0.0.1 --blobPort {port} --inMemoryPersistence --disableTelemetry --silent"
    with emulator(directory, port, arguments, AZURITE_ACCOUNTS=f"{ACCOUNT}:{key}"):
        http.put(f"{container}?restype=container&{token}").raise_for_status()
        credentials = {"AZURE_STORAGE_ACCOUNT_NAME": ACCOUNT, "AZURE_STORAGE_ACCOUNT_KEY": key}
        yield Store(f"az://{BUCKET}/prod", endpoint, credentials, objects)


@contextmanager
def with_xml_uploads(target: str) -> Iterator[str]:
    """Yield the URL of a proxy for fake-gcs-server, which takes XML API uploads only as signed URLs, and omits their ETag."""

    class Handler(BaseHTTPRequestHandler):
        def forward(self) -> None:
            is_upload = self.command == "PUT"
            url = target + self.path + ("?X-Goog-Algorithm=none" if is_upload else "")
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            headers = [(name, value.strip()) for name, value in self.headers.items()]
            response = http.request(self.command, url, headers=headers, content=body)

            self.send_response_only(response.status_code)
            if is_upload and response.is_success:
                self.send_header("ETag", response.json()["etag"])
            for name, value in response.headers.items():
                if name != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(response.content)

        do_GET = do_PUT = do_POST = do_DELETE = forward

    with ThreadingHTTPServer(("127.0.0.1", free_port()), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


@contextmanager
def gcs(directory: Path) -> Iterator[Store]:
    port = free_port()
    server = f"http://127.0.0.1:{port}"

    def objects() -> dict[str, bytes]:
        listing = http.get(f"{server}/storage/v1/b/{BUCKET}/o").raise_for_status().json()
        names = [item["name"] for item in listing.get("items", [])]
        return {name: http.get(f"{server}/{BUCKET}/{name}").raise_for_status().content for name in names}

    arguments = f"-scheme http -host 127.0.0.1 -port {port} -public-host 127.0.0.1 -backend memory -log-level error"
    with emulator(directory, port, arguments), with_xml_uploads(server) as endpoint:
        http.post(f"{server}/storage/v1/b", json={"name": BUCKET}).raise_for_status()
        account = {"disable_oauth": True, "client_email": "", "private_key": "", "private_key_id": ""}
        yield Store(f"gs://{BUCKET}/prod", endpoint, {"GOOGLE_SERVICE_ACCOUNT_KEY": json.dumps(account)}, objects)
