"""Java, librdkafka, curl and a mirror log in with client certificates. scripts/kafka-compatibility.sh runs this."""

from __future__ import annotations

import json
import subprocess
from contextlib import closing, contextmanager

import pytest
from authority import Authority
from cluster import Cluster, eventually, program
from confluent_kafka import Consumer
from reference import JAVA
from test_scram import SECRET

#: Enough for three clients to start on a busy machine, in seconds.
SHORT_LIFE = 25
KINDS = [None, "URI:spiffe://shop.test/any"]


class Secured(Cluster):
    def __init__(self, authority):
        self.authority = authority
        authority.issue("tls", "IP:127.0.0.1")
        super().__init__(brokers=1, auth="on")

    def _start(self, name, command, environment):
        files = {"PUBSUB_TLS_DIR": self.authority.directory, "PUBSUB_TLS_CLIENT_CA_FILE": self.authority.certificate}
        super()._start(name, command, {**environment, **files})

    def run(self, *arguments, **options):
        environment = {"PUBSUB_CLUSTER_SECRET": SECRET, "PUBSUB_BROKERS": self.url(1)}
        subprocess.run([program(), *arguments], env=environment, check=True, **options)

    def grant(self, name, certificate):
        self.run("grant", "set", name, "--certificate", certificate, "--topic", "orders", "--group", "*", "--allow", "read")

    def curl(self, holder, path, *more):
        files = ["--cacert", self.authority.certificate, "--cert", f"{holder}.crt", "--key", f"{holder}.key"]
        return ["curl", "-sSN", "--noproxy", "*", *files, *more, self.url(1).replace("http:", "https:") + path]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with closing(Secured(Authority(tmp_path_factory.mktemp("authority")))) as cluster:
        cluster.run("topic", "create", "orders", "--rf", "1")
        cluster.run("publish", "orders", input=b"one\n")
        yield cluster


@contextmanager
def started(command):
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout
        finally:
            process.kill()


@contextmanager
def readers(cluster, holder, java_error, librdkafka_error):
    """Read a record with each client, and afterwards expect that all of them lose their connections."""
    common = {"bootstrap.servers": cluster.kafka[0], "security.protocol": "SSL", "auto.offset.reset": "earliest"}
    keystore = {"ssl.keystore.type": "PKCS12", "ssl.keystore.location": f"{holder}.p12", "ssl.keystore.password": "secret"}
    keystore |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": cluster.authority.certificate}
    settings = [f"{name}={value}" for name, value in {**common, **keystore, "group.id": f"java-{holder.name}"}.items()]
    files = {"ssl.certificate.location": f"{holder}.crt", "ssl.key.location": f"{holder}.key"}
    files |= {"ssl.ca.location": str(cluster.authority.certificate)}
    errors = []

    with (
        started([*JAVA, "KeystoreReader", "orders", *settings]) as java,
        started(cluster.curl(holder, "/topics/orders/stream?from=earliest")) as curl,
        closing(Consumer({**common, **files, "group.id": holder.name, "enable.auto.commit": False, "error_cb": errors.append})) as librdkafka,
    ):
        librdkafka.subscribe(["orders"])
        assert eventually("the record arrives", lambda: librdkafka.poll(0.1)).value() == b"one"
        assert any('"value":"one"' in line for line in curl)
        assert java.readline() == "one\n"
        yield

        def has_failed():
            message = librdkafka.poll(0.1)
            return librdkafka_error in str([*errors, message.error() if message is not None else None]) or None

        curl.read()
        assert java_error in java.readline()
        eventually("librdkafka reports the cause", has_failed)


def test_removing_the_grant_of_a_subject_ends_its_connections(cluster):
    cluster.grant("revoked", "CN=revoked,O=Shop")
    holder = cluster.authority.issue("revoked")
    with readers(cluster, holder, "AuthorizationException", "AUTHORIZATION_FAILED"):
        cluster.run("grant", "delete", "revoked")

    refusal = json.loads(subprocess.check_output(cluster.curl(holder, "/topics/orders/records")))
    assert 'certificates ["CN=revoked,O=Shop"]' in refusal["detail"]


def test_the_expiry_of_a_spiffe_certificate_ends_its_connections(cluster):
    cluster.grant("brief", "spiffe://shop.test/brief/*")
    holder = cluster.authority.issue("brief", "URI:spiffe://shop.test/brief/1", SHORT_LIFE)
    with readers(cluster, holder, "SslAuthenticationException", "certificate expired"):
        pass


@pytest.mark.parametrize("alternative", KINDS)
def test_only_a_current_certificate_of_the_configured_authority_is_accepted(cluster, tmp_path, alternative):
    valid = cluster.authority.issue("valid", alternative)
    expired = cluster.authority.issue("expired", alternative, -60)
    of_namesake = Authority(tmp_path).issue("valid", alternative)
    for version in ["1.2", "1.3"]:
        for holder in [valid, expired, of_namesake]:
            result = subprocess.run(cluster.curl(holder, "/session", "--tls-max", version), capture_output=True, text=True, check=False)
            assert (result.returncode == 0) == ("CN=valid,O=Shop" in result.stdout) == (holder == valid), result


def test_a_grant_takes_the_principal_of_a_kafka_acl(cluster):
    holder = cluster.authority.issue("odd", subject="/O=#a=b#,c/CN=*.shop.test/emailAddress=ops@shop.test")
    cluster.grant("odd", subprocess.check_output([*JAVA, "Principal", f"{holder}.crt"], text=True))
    assert b'"value":"one"' in subprocess.check_output(cluster.curl(holder, "/topics/orders/records?from=0"))


def test_a_grant_takes_a_subject_with_an_email_address(cluster):
    holder = cluster.authority.issue("mailed", subject="/CN=mailed/emailAddress=ops@shop.test")
    cluster.grant("mailed", "EMAIL=ops@shop.test,CN=mailed")
    assert b'"value":"one"' in subprocess.check_output(cluster.curl(holder, "/topics/orders/records?from=0"))


def test_a_mirror_presents_a_certificate_without_extensions(cluster):
    cluster.grant("mirror", "CN=mirror,O=Shop")
    holder = cluster.authority.issue("mirror")
    source = ["--source", f"kafka+tls://{cluster.kafka[0]}", "--source-ca-file", cluster.authority.certificate]
    source += ["--source-cert-file", f"{holder}.crt", "--source-key-file", f"{holder}.key"]
    with closing(Cluster(brokers=1)) as target, started([program(), "mirror", "run", "--topic", "orders", "--brokers", target.url(1), *source]):
        read = ["curl", "-s", "--noproxy", "*", f"{target.url(1)}/topics/orders/records?from=0"]
        eventually("the record is copied", lambda: b'"value":"one"' in subprocess.check_output(read) or None)
