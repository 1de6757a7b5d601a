"""Java, librdkafka, curl and a mirror log in with client certificates. scripts/kafka-compatibility.sh runs this."""

from __future__ import annotations

import itertools
import json
import re
import ssl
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
EXTENSION = "basicConstraints = CA:FALSE"
BMP_STRING, T61_STRING = "MASK:0x800", "MASK:0x4"
#: OpenSSL before 3.1 uses the longest salt by default.
PSS = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:"
#: A broker logs each reason for a refusal once per address, so each test takes a new one.
ADDRESSES = (f"127.0.1.{number}" for number in itertools.count(1))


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

    def refuse(self, holder, address):
        """Expect a handshake to fail, and return all lines about the client's address."""
        command = self.curl(holder, "/session", "--interface", address)
        assert subprocess.run(command, capture_output=True, check=False).returncode != 0
        return eventually("the refusal is logged", lambda: self.refusals(address) or None)

    def refusals(self, address):
        lines = (self.directory / "broker-1.log").read_text().splitlines()
        return [line for line in lines if "certificate was refused" in line and re.search(rf"{address}\b", line)]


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


@pytest.mark.parametrize(
    ("strings", "subject"),
    [
        (BMP_STRING, "/O=Müller, Söhne/CN=店"),
        (T61_STRING, "/O=Müller/CN=shop_1/emailAddress=ops@shop.test"),
        # UTF-8 that a tool has mistaken for Latin-1.
        (T61_STRING, "/CN=" + "Straße".encode().decode("latin-1")),
        ("utf8only", "/O=  padded  /CN=#1"),
        (BMP_STRING, "/C=DE/ST=a/L=b/street=c/DC=d/title=e/OU=f+UID=g+CN=long"),
    ],
    ids=["bmp", "t61", "t61-utf8", "spaces", "every-type"],
)
def test_a_subject_has_the_same_name_as_in_kafka(cluster, strings, subject):
    holder = cluster.authority.sign("encoded", subject, strings)
    principal = subprocess.check_output([JAVA[0], "-Dstdout.encoding=UTF-8", *JAVA[1:], "Principal", f"{holder}.crt"])
    cluster.grant("encoded", principal.decode())
    assert b'"value":"one"' in subprocess.check_output(cluster.curl(holder, "/topics/orders/records?from=0"))


def test_a_subject_cannot_break_a_line(cluster):
    holder = cluster.authority.sign("broken", "/CN=a\nb", BMP_STRING)
    refusal = json.loads(subprocess.check_output(cluster.curl(holder, "/topics/orders/records")))
    assert r"CN=a\0ab" in refusal["detail"]


def test_a_certificate_with_only_dns_names_is_told_what_it_lacks(cluster):
    holder = cluster.authority.sign("nameless", "/", extension="subjectAltName = critical, DNS:shop.test")
    refusal = json.loads(subprocess.check_output(cluster.curl(holder, "/topics/orders/records")))
    assert refusal["detail"].startswith("a certificate without a subject or a URI name may not")
    assert "issue the certificate with a subject" in refusal["detail"]


@pytest.mark.parametrize("extension", [None, EXTENSION], ids=["plain", "extended"])
@pytest.mark.parametrize("options", ["-set_serial 0x" + "7f" * 32, PSS + "digest"], ids=["long-serial", "pss"])
def test_an_unusual_certificate_is_accepted(cluster, options, extension):
    holder = cluster.authority.sign("unusual", extension=extension, options=options)
    for version in ["1.2", "1.3"]:
        assert b"CN=shop" in subprocess.check_output(cluster.curl(holder, "/session", "--tls-max", version))


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"options": PSS + "max"}, "rsa_pss_saltlen:digest"),
        ({"options": PSS + "max", "extension": EXTENSION}, "rsa_pss_saltlen:digest"),
        ({"extension": "certificatePolicies = critical, 1.2.3.4"}, "critical extension, such as certificatePolicies"),
        ({"extension": "basicConstraints = CA:TRUE"}, "marked as a CA"),
        ({"extension": "extendedKeyUsage = serverAuth"}, "lacks clientAuth"),
    ],
    ids=["pss-plain", "pss-extended", "policies", "ca", "server"],
)
def test_the_reason_for_a_refusal_is_logged(cluster, settings, reason):
    holder = cluster.authority.sign("refused", **settings)
    [line] = cluster.refuse(holder, next(ADDRESSES))
    assert reason in line


def test_the_reason_is_logged_for_a_name_in_universal_string(cluster):
    # OpenSSL writes no such name. Breaking the signature does no harm, because parsing comes first.
    holder = cluster.authority.sign("universal")
    file = holder.with_suffix(".crt")
    encoded = ssl.PEM_cert_to_DER_cert(file.read_text()).replace(b"\x0c\x04shop", b"\x1c\x04\0\0\0s")
    file.write_text(ssl.DER_cert_to_PEM_cert(encoded))

    [line] = cluster.refuse(holder, next(ADDRESSES))
    assert "UniversalString" in line


def test_a_client_that_retries_is_logged_once(cluster):
    holder = cluster.authority.issue("retrying", seconds=-60)
    address = next(ADDRESSES)
    for _ in range(3):
        cluster.refuse(holder, address)

    cluster.refuse(holder, next(ADDRESSES))
    assert len(cluster.refusals(address)) == 1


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
