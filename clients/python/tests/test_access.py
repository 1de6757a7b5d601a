"""What brokers are shown by a client that they ask who it is, and on which way. No cluster is needed."""

from __future__ import annotations

import asyncio
import ssl
import subprocess
from pathlib import Path
from typing import Any, Callable, Iterator, Optional

import httpx
import pytest
from stub import SETTINGS, Server, Stub

from pubsub_client import AsyncClient, Client, Refused, RetryPolicy, Settings
from pubsub_client.brokers import BrokerBook
from pubsub_client.credentials import in_cluster

#: Whoever would wait before the next try gives up instead.
AT_ONCE = Settings(retry=RetryPolicy(deadline=0.0))
RECORD = b'retry: 0\nevent: record\ndata: {"partition": 0, "offset": 0, "ts_ms": 0, "value": 0}\n\n'
ENDED = b'event: error\ndata: {"code": "UNAUTHENTICATED", "status": 401, "detail": "the token has expired"}\n\n'


class Guarded(Stub):
    """A broker that lets in who has a token. A token ends with the first record of a stream."""

    def __init__(self, token: str) -> None:
        super().__init__(records=1)
        self.urls = []
        self.token = token
        #: What requests came with.
        self.shown: list[Optional[str]] = []

    def __call__(self, request: httpx.Request) -> httpx.Response:
        self.shown.append(request.headers.get("authorization"))
        if self.shown[-1] != f"Bearer {self.token}":
            return httpx.Response(401, json={"code": "UNAUTHENTICATED", "detail": "who are you?"})
        if not request.url.path.endswith("/stream"):
            return super().__call__(request)
        self.before("stream", request)
        return httpx.Response(200, content=RECORD + ENDED)


@pytest.fixture
def token(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """The file of a pod that has no other one."""
    for name in ("PUBSUB_TOKEN", "PUBSUB_TOKEN_FILE"):
        monkeypatch.delenv(name, raising=False)
    file = tmp_path / "token"
    file.write_text("of-the-pod")
    monkeypatch.setattr("pubsub_client.credentials.POD_TOKEN_FILE", str(file))
    return file


@pytest.fixture
def broker(token: Path) -> Iterator[tuple[Guarded, int]]:
    """A broker that asks for the pod's own token, and its port."""
    guarded = Guarded(token.read_text())
    with Server(guarded) as server:
        yield guarded, server.server_port
        server.shutdown()


@pytest.mark.parametrize(
    "ask",
    [
        lambda client: client.producer("t").publish(1),
        lambda client: client.consumer("t", group="g").poll(),
        lambda client: next(iter(client.stream("t"))),
    ],
)
def test_a_pods_own_token_is_shown_from_when_a_broker_asks(broker: tuple[Guarded, int], ask: Callable[[Client], Any]) -> None:
    guarded, port = broker
    with Client(f"localhost:{port}", settings=AT_ONCE) as client:
        ask(client)
        client.admin.topic("t")
    assert guarded.shown[0] is None
    assert len(guarded.shown) > 2 and set(guarded.shown[1:]) == {"Bearer of-the-pod"}


def test_a_stream_whose_token_ended_goes_on_with_the_next_one(
    broker: tuple[Guarded, int], token: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def renew(name: str, request: httpx.Request) -> None:
        if name == "stream":
            guarded.token += "-renewed"
            token.write_text(guarded.token)

    async def read() -> None:
        async with AsyncClient(f"localhost:{port}") as client:
            events = client.stream("t").events()
            for _ in range(2):
                assert (await events.__anext__()).record

    guarded, port = broker
    guarded.before = renew
    # As if time had passed.
    monkeypatch.setattr("pubsub_client.credentials._KEPT", -1.0)
    with Client(f"localhost:{port}") as client:
        events = client.stream("t").events()
        assert [next(events).kind for _ in range(2)] == ["record", "record"]
    asyncio.run(read())
    assert guarded.token == "of-the-pod" + 4 * "-renewed"


@pytest.mark.parametrize(
    ("host", "given", "file"), [("127.0.0.1", None, None), ("localhost", "", None), ("localhost", None, "")]
)
def test_a_pods_own_token_stays_in_the_cluster_and_can_be_kept_back(
    broker: tuple[Guarded, int], monkeypatch: pytest.MonkeyPatch, host: str, given: Optional[str], file: Optional[str]
) -> None:
    guarded, port = broker
    if file is not None:
        monkeypatch.setenv("PUBSUB_TOKEN_FILE", file)
    with Client(f"{host}:{port}", token=given) as client, pytest.raises(Refused, match="who are you"):
        client.producer("t").publish(1)
    assert guarded.shown == [None]


def test_a_token_that_does_not_help_is_shown_once(broker: tuple[Guarded, int]) -> None:
    guarded, port = broker
    guarded.token = "another"
    with Client(f"localhost:{port}") as client, pytest.raises(Refused, match="who are you"):
        client.producer("t").publish(1)
    assert guarded.shown == [None, "Bearer of-the-pod"]


@pytest.mark.parametrize(
    ("host", "inside"),
    [
        ("pubsub", True),
        ("pubsub.ns", False),
        ("pubsub.ns.svc", True),
        ("pubsub-broker-0.brokers.ns.svc.cluster.local.", True),
        ("pubsub.svc.example.com", False),
        ("pubsub.example.com", False),
        ("pubsub.ns.", False),
        ("pubsub.", False),
        ("", False),
        ("10.0.0.1", False),
        ("127.1", False),
        ("0x7f.0x1", False),
        ("2130706433", False),
        ("::1", False),
        ("fe80::1%svc.svc", False),
        # These count as dots.
        ("pubsub。example。com", False),
    ],
)
def test_names_of_services_are_told_from_others(host: str, inside: bool) -> None:
    assert in_cluster(host) is inside


def test_only_the_clusters_own_search_entry_is_trusted(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    pod = "shop.svc.k8s.test svc.k8s.test k8s.test svc.node.test"
    cases = [
        (pod, "pubsub.shop.svc.k8s.test", True),
        (pod, "pubsub.shop.svc.k8s.test.", True),
        (pod, "pubsub.notsvc.k8s.test", False),
        (pod, "pubsub.k8s.test", False),
        (pod, "pubsub.svc.node.test", False),
        ("svc.node.test node.test", "pubsub.svc.node.test", False),
        ("a.test svc.node.test node.test", "pubsub.svc.node.test", False),
    ]
    for number, (search, host, inside) in enumerate(cases):
        file = tmp_path / f"resolv-{number}.conf"
        file.write_text(f"search {search}\noptions ndots:5\n")
        monkeypatch.setattr("pubsub_client.credentials._RESOLV_CONF", str(file))
        assert in_cluster(host) is inside, f"{host} with {search}"


def test_where_one_address_is_encrypted_learned_ones_are_too() -> None:
    book = BrokerBook(["https://a:1", "http://b:1"])
    assert book.copy().learn(["http://a:1", "c:80", "HTTP://d:1/"]) == ["https://a:1", "https://c:80", "https://d:1"]
    assert book.urls() == ["https://a:1", "http://b:1", "https://c:80", "https://d:1"]
    assert BrokerBook(["a:1"]).learn(["http://b:1", "https://c:1"]) == ["http://b:1", "https://c:1"]


def test_a_leader_that_is_named_in_clear_text_is_asked_encrypted(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    certificate, key = str(tmp_path / "certificate.pem"), str(tmp_path / "key.pem")
    curve = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-keyout", key, "-out", certificate]
    names = ["-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost"]
    subprocess.run(["openssl", "req", "-x509", *curve, *names], check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, key)
    monkeypatch.setenv("PUBSUB_CA_FILE", certificate)

    class Follower(Stub):
        def _publish(self, asked: dict[str, Any]) -> tuple[int, Any]:
            return 421, {"code": "NOT_LEADER", "leader_api_base": leader.urls[1]}

    leader = Stub()
    with Server(Follower(), tls) as first, Server(leader, tls) as second:
        ports = (first.server_port, second.server_port)
        leader.urls = [f"http://localhost:{port}" for port in ports]
        with Client(f"https://localhost:{ports[0]}", settings=SETTINGS) as client:
            client.producer("t").publish("secret")
            assert client.brokers == [f"https://localhost:{port}" for port in ports]
        first.shutdown()
        second.shutdown()
    assert leader.log == ["secret"]
    monkeypatch.setenv("PUBSUB_CA_FILE", str(tmp_path / "missing.pem"))
    with pytest.raises(ValueError, match="missing.pem"):
        Client("https://localhost:1")


def test_the_default_installation_is_sent_the_pods_token(token: Path) -> None:
    guarded = Guarded(token.read_text())
    guarded.client("pubsub.pubsub:8080").producer("t").publish(1)
    assert guarded.shown[-1] == "Bearer of-the-pod"


def test_an_error_explains_that_the_pods_token_was_withheld(token: Path) -> None:
    with pytest.raises(Refused, match="token of this pod was not sent, because pubsub.shop may be outside.*SERVICE.NAMESPACE.svc"):
        Guarded(token.read_text()).client("pubsub.shop:8080").producer("t").publish(1)


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_token_file_may_have_a_byte_order_mark(broker, token, monkeypatch, encoding):
    guarded, port = broker
    token.write_text("of-the-pod\r\n", encoding=encoding)
    monkeypatch.setenv("PUBSUB_TOKEN_FILE", str(token))
    with Client(f"127.0.0.1:{port}") as client:
        client.producer("t").publish(1)
    assert set(guarded.shown) == {"Bearer of-the-pod"}


def test_a_file_with_more_than_a_token_is_named_and_not_sent(broker, token, monkeypatch):
    guarded, port = broker
    token.write_text("of-the-pod\n# expires in May")
    monkeypatch.setenv("PUBSUB_TOKEN_FILE", str(token))
    with Client(f"127.0.0.1:{port}") as client, pytest.raises(ValueError, match="must hold only the token"):
        client.producer("t").publish(1)
    assert guarded.shown == []
