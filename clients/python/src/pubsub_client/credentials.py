"""What brokers are shown to let a program in: a token that is given, or that the environment or the pod has."""

from __future__ import annotations

import codecs
import os
import re
import time
from functools import lru_cache
from typing import Dict, Optional, Tuple
from urllib.parse import urlsplit

#: Where a pod finds the token of its service account that is meant for Pubsub.
TOKEN_FILE = "/var/run/secrets/pubsub.dev/token"
#: Where it finds the one that every pod has. It opens the Kubernetes API, so that only hosts of the cluster are shown it: see `in_cluster`.
POD_TOKEN_FILE = "/var/run/secrets/kubernetes.io/serviceaccount/token"
#: The file with the DNS search list, which shows the cluster's domain.
_RESOLV_CONF = "/etc/resolv.conf"
#: How many seconds a file's text is used: Kubernetes renews it long before the token ends.
_KEPT = 10.0
_BYTE_ORDER_MARK = "\ufeff"


def in_cluster(host: str) -> bool:
    """Return whether a host name resolves only inside Kubernetes: `pubsub`, `pubsub.ns.svc`, `pubsub.ns.svc.CLUSTER_DOMAIN`.

    `pubsub.ns` may be a public domain. `pubsub.pubsub`, the default installation, cannot be: there is no such top-level domain.
    """
    domain = re.escape(_cluster_domain(_RESOLV_CONF))
    return re.fullmatch(rf"[a-z][a-z0-9-]*(\.pubsub)?|[a-z0-9.-]+\.svc(\.cluster\.local|\.{domain})?\.?", host) is not None


@lru_cache(maxsize=1)
def _cluster_domain(resolv_conf: str) -> str:
    """Return DOMAIN if the DNS search list starts as the kubelet writes it, `NAMESPACE.svc.DOMAIN svc.DOMAIN DOMAIN`, or else the default.

    Other entries come from the node, and prove nothing.
    """
    try:
        with open(resolv_conf, encoding="ascii", errors="replace") as file:
            searches = [line for line in file if line.startswith("search")]
    except OSError:
        searches = []
    found = re.match(r"search\s+[^\s.]+\.svc\.(\S+)\s+svc\.\1\s+\1(\s|$)", searches[-1]) if searches else None
    return found[1].rstrip(".").lower() if found else "cluster.local"


def _read_token(path: str) -> str:
    """Return the token in a file. Editors on Windows add a byte-order mark, and PowerShell writes UTF-16."""
    with open(path, "rb") as file:
        saved = file.read()
    encoding = "utf-16" if saved.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)) else "utf-8-sig"
    token = saved.decode(encoding, "replace").strip()
    if not re.fullmatch("[ -~]*", token):
        raise ValueError(f"{path} must hold only the token, on one line")
    return token


class Bearer:
    """The header that lets requests in."""

    def __init__(self, token: Optional[str]) -> None:
        self._token = (token or os.environ.get("PUBSUB_TOKEN", "")).lstrip(_BYTE_ORDER_MARK).strip()
        if not self._token.isascii():
            raise ValueError("the token contains invalid characters: copy it again from its source")
        self._file = os.environ.get("PUBSUB_TOKEN_FILE") or TOKEN_FILE
        #: The last choice. Whoever gives an empty token, or an empty name of a file, wants it not to be shown.
        self._pod_file = "" if "" in (token, os.environ.get("PUBSUB_TOKEN_FILE")) else POD_TOKEN_FILE
        #: Whether a broker that may be shown that one has asked for a token.
        self._asked = False
        self._read: Dict[str, Tuple[float, str]] = {}

    def headers(self, broker: str, asked: bool = False) -> Dict[str, str]:
        """Return the header for a broker, or none where there is nothing to show; `asked` if it has just refused a request without."""
        token = self._token or self._of_file(self._file)
        if not token and self._pod_file and in_cluster(urlsplit(broker).hostname or ""):
            self._asked = self._asked or asked
            token = self._of_file(self._pod_file) if self._asked else ""
        return {"authorization": f"Bearer {token}"} if token else {}

    def withheld(self, broker: str) -> Optional[str]:
        """Return why a broker was not sent the pod's token, if the pod has one."""
        host = urlsplit(broker).hostname or ""
        if self.headers(broker) or in_cluster(host) or not (self._pod_file and os.path.exists(self._pod_file)):
            return None
        return (
            f"the service account token of this pod was not sent, because {host} may be outside the Kubernetes cluster: "
            "use an address of the form SERVICE.NAMESPACE.svc, or set PUBSUB_TOKEN_FILE"
        )

    def _of_file(self, path: str) -> str:
        now = time.monotonic()
        if path not in self._read or now - self._read[path][0] > _KEPT:
            try:
                self._read[path] = (now, _read_token(path))
            except OSError:
                # A broker that asks says what is missing.
                self._read[path] = (now, "")
        return self._read[path][1]
