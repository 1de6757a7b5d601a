"""A certificate authority that runs `openssl`, as Strimzi's does."""

from __future__ import annotations

import subprocess
import time

CONFIG = """
[ca]
default_ca = own
[own]
database = index
new_certs_dir = .
rand_serial = yes
unique_subject = no
default_md = sha512
policy = names
[names]
organizationName = optional
commonName = supplied
emailAddress = optional
"""


class Authority:
    def __init__(self, directory):
        self.directory, self.certificate = directory, directory / "ca.crt"
        (directory / "ca.cnf").write_text(CONFIG)
        (directory / "index").touch()
        self.openssl("req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.crt -subj /CN=clients")

    def openssl(self, command, *more):
        subprocess.run(["openssl", *command.split(), *more], cwd=self.directory, check=True, capture_output=True)

    def issue(self, name, alternative=None, seconds=3_600, subject=None):
        """Return the path of NAME.crt, NAME.key and NAME.p12 without a suffix. The default subject is CN=NAME,O=Shop.

        Without an alternative name, OpenSSL before 3.2 issues version 1.
        """
        subject = subject or f"/O=Shop/CN={name}"
        self.openssl(f"req -newkey rsa:2048 -nodes -keyout {name}.key -out request -subj {subject}")
        start, end = (time.strftime("%y%m%d%H%M%SZ", time.gmtime(time.time() + it)) for it in (-3_600, seconds))
        options = f"-startdate {start} -enddate {end}"
        if alternative:
            (self.directory / "extensions").write_text(f"subjectAltName = {alternative}\n")
            options += " -extfile extensions"
        self.openssl(f"ca -batch -notext -config ca.cnf -cert ca.crt -keyfile ca.key -in request -out {name}.crt {options}")
        self.openssl(f"pkcs12 -export -in {name}.crt -inkey {name}.key -out {name}.p12 -passout pass:secret")
        return self.directory / name

    def sign(self, name, subject="/CN=shop", strings="utf8only", extension=None, options=""):
        """Like `issue`, but keeps the subject as it is, and writes no keystore.

        `strings` is OpenSSL's `string_mask`, which selects the types of the subject's values.
        """
        (self.directory / "request.cnf").write_text(f"[req]\ndistinguished_name = dn\nstring_mask = {strings}\n[dn]\n")
        key = f"-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key"
        self.openssl(f"req -config request.cnf {key} -out request -utf8 -subj", subject)
        if extension:
            (self.directory / "extensions").write_text(f"{extension}\n")
            options += " -extfile extensions"
        self.openssl(f"x509 -req -CA ca.crt -CAkey ca.key -in request -out {name}.crt {options}")
        return self.directory / name
