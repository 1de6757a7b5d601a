"""How concurrent requests use connections, as a server sees it."""

import asyncio
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace

import httpx
import pytest
from cluster import eventually
from pubsub_client.connections import AsyncConnections, Connections

CONCURRENCY = 40


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        self.server.accepted.append(self)
        super().handle()
        self.server.closed.append(self)

    def do_GET(self):
        if self.path == "/together":
            self.server.together.wait()
        self.send_response(204)
        self.end_headers()

    def log_message(self, *arguments):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = CONCURRENCY

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.together = threading.Barrier(CONCURRENCY, timeout=30)
        self.accepted = []
        self.closed = []

    def has_open(self, count):
        eventually(f"{count} connections are open", lambda: len(self.accepted) - len(self.closed) == count or None)


@pytest.fixture
def server():
    with Server() as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        yield server
        server.shutdown()


def request_together(http, server):
    with ThreadPoolExecutor(CONCURRENCY) as threads:
        list(threads.map(http.get, [f"{server.url}/together"] * CONCURRENCY))


def test_many_threads_keep_their_connections(server):
    with httpx.Client(transport=Connections(None), timeout=30) as http:
        for _ in range(2):
            request_together(http, server)
    assert len(server.accepted) == CONCURRENCY
    server.has_open(0)


def test_many_tasks_keep_their_connections(server):
    async def main():
        async with httpx.AsyncClient(transport=AsyncConnections(None), timeout=30) as http:
            for _ in range(2):
                await asyncio.gather(*(http.get(f"{server.url}/together") for _ in range(CONCURRENCY)))

    asyncio.run(main())
    assert len(server.accepted) == CONCURRENCY
    server.has_open(0)


def test_the_connections_of_a_burst_are_closed_once_they_are_idle(server, monkeypatch):
    with httpx.Client(transport=Connections(None), timeout=30) as http:
        request_together(http, server)
        monkeypatch.setattr("pubsub_client.connections.time", SimpleNamespace(monotonic=lambda: time.monotonic() + 60))
        http.get(server.url)
        server.has_open(1)
