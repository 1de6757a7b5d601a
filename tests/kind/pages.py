#!/usr/bin/env python3
"""Runs the kubectl and helm commands of the manual, extracted from its pages.

pages.py check              fails if a page has commands that are in none of the lists below; needs no cluster
pages.py quick NAMESPACE    runs QUICK against the release `pubsub` in that namespace, and leaves it as it was
pages.py long pubsub        runs LONG, which installs releases in that new namespace and removes them again

A further argument selects the steps whose names match that regular expression. PUBSUB_PROGRAM is the `pubsub` program.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).resolve().parents[2]
STEP_SECONDS_MAX = 600

KUBERNETES = "docs/operations/kubernetes.md"
BACKUP = "docs/operations/backup.md"
ACCESS = "docs/operations/access.md"
TLS = "docs/operations/tls.md"
KAFKA = "docs/reference/kafka.md"
CHART = "charts/pubsub/README.md"
UPGRADING = "charts/pubsub/UPGRADING.md"
MANIFESTS = "manifests/README.md"


class Step(NamedTuple):
    """Commands of a page, what the page's text tells the reader to do first, and a check of the result.

    A name is `PAGE#HEADING` for a shell block, with ` 2` for a section's second one, or the start of a command in a sentence.
    `after` can read what the commands printed from the file `printed`.
    """

    name: str
    before: str = ""
    after: str = ""


IN_POD = 'pubsub() { kubectl exec pubsub-broker-0 -- /pubsub "$@"; }'
PUBLISH = "kubectl exec pubsub-broker-0 -- /pubsub publish orders --file /LICENSE --quiet"
READ = "kubectl exec pubsub-broker-0 -- /pubsub subscribe orders --from earliest --max 1 --no-commit"
ORDERS = "kubectl apply -f manifests/samples/topic.yaml; kubectl wait --for=condition=Ready topic/orders --timeout=2m"

QUICK = [
    Step("kubectl apply -f topic.yaml", before="cp manifests/samples/topic.yaml ."),
    Step("kubectl wait pst/orders"),
    Step("kubectl explain topic.spec", after="shows partitions"),
    Step("kubectl describe topic NAME", after="shows Ready"),
    Step("kubectl get topics", after="shows OBSERVED"),
    Step("kubectl get subscriptions"),
    Step("kubectl get grants"),
    Step("kubectl get tenants"),
    Step("kubectl get tenantusage"),
    Step("kubectl get pods", after="shows pubsub-operator"),
    Step("kubectl get lease", after="shows holderIdentity"),
    Step(f"{KUBERNETES}#Kubernetes", after="shows orders"),
    Step(f"{KUBERNETES}#Check cluster health", before=IN_POD, after="""shows '"status":'"""),
    Step(f"{KUBERNETES}#Inspect one broker", before=IN_POD, after="""shows '"log_end":'"""),
    Step(f"{ACCESS}#Authenticate a person", after="test -s printed"),
    Step(f"{BACKUP}#On Kubernetes", after="""grep -q '"orders"' saved/backups/*"""),
    Step(f"{UPGRADING}#Reinstalling", before="""echo 'topics: [{name: orders, spec: {partitions: 3}}]' >my-values.yaml""", after="shows orders"),
]
# Other tests create this topic too.
QUICK_CLEANUP = """kubectl patch topic/orders --type merge -p '{"spec":{"deletionPolicy":"Delete"}}'
kubectl delete topic/orders"""

LONG = [
    Step(f"{CHART}#Pubsub Helm chart", after=f"{ORDERS}; {PUBLISH}"),
    Step(f"{KUBERNETES}#Upgrade", after="settled"),
    Step("helm rollback", after="settled"),
    Step(f"{KUBERNETES}#Replace a volume", after=f"healthy; {READ}"),
    Step(f"{BACKUP}#Copying volumes", after=f"settled; healthy; {READ}"),
    Step(f"{ACCESS}#Enable authentication", before="grep() { command grep \"$@\" || [ $? = 1 ]; }", after="settled"),
    Step(
        f"{KAFKA}#External access",
        # The brokers must advertise the port that replaces 9095.
        before='helm() { command helm "$@" --set kafka.outside.address=localhost:9095; }',
        after="shows orders",
    ),
    Step(f"{TLS}#On Kubernetes", after="settled"),
    Step(
        f"{TLS}#On Kubernetes 2",
        before="""kubectl port-forward service/pubsub 8080:8080 >/dev/null &
curl() { retrying_curl --connect-to ::127.0.0.1:8080 "$@"; }""",
    ),
    Step(
        "kubectl create secret generic pubsub-keys",
        after=f"""helm upgrade pubsub charts/pubsub --reuse-values --set encryption.existingSecret=pubsub-keys
settled; {PUBLISH}""",
    ),
    Step(f"{KUBERNETES}#Storage key", after=f"settled; {READ}"),
    Step(
        f"{KUBERNETES}#Without `broker.managed`",
        before=f"{IN_POD}; helm upgrade pubsub charts/pubsub --reuse-values --set broker.replicaCount=5; settled",
        after=f"settled; {READ}",
    ),
    Step(
        "kubectl delete statefulset pubsub-broker",
        # A new StatefulSet reports its rollout as complete even while it replaces the pods that it has adopted.
        after="""helm upgrade pubsub charts/pubsub --reuse-values
kubectl wait --for=jsonpath='{.status.updatedReplicas}'=3 statefulset/pubsub-broker --timeout=8m; settled""",
    ),
    Step(
        f"{KUBERNETES}#A broker stays in `Terminating`",
        # Broker 3 waits because broker 1 cannot be scheduled.
        before="""nodes=$(kubectl get nodes -o name); trap 'kubectl uncordon $nodes' EXIT; kubectl cordon $nodes
kubectl delete pod pubsub-broker-0; kubectl delete pod pubsub-broker-2 --wait=false
until kubectl logs pubsub-broker-2 | grep 'about to be stopped'; do sleep 1; done""",
    ),
    Step(f"{UPGRADING}#Managed brokers", before="settled"),
    Step(f"{KUBERNETES}#Add or remove brokers", after=f"shows Scaled; {READ}"),
    Step(f"{KUBERNETES}#Managed rollouts", after="shows Blocked"),
    Step(
        f"{KUBERNETES}#Grow the volumes",
        # The operator replaces the StatefulSet, so its rollout cannot be followed.
        before="settled() { :; }",
        after="""until kubectl describe configmap pubsub-broker-status | grep ExpansionRefused; do sleep 1; done
until kubectl get statefulset pubsub-broker -o yaml | grep 'storage: 20Gi'; do sleep 1; done""",
    ),
    Step("kubectl exec deployment/pubsub-operator", before="settled"),
    Step(f"{KUBERNETES}#Uninstall 2", after="shows orders"),
    Step(f"{KUBERNETES}#Uninstall"),
    Step(f"{UPGRADING}#Several releases in one cluster"),
    Step(f"{MANIFESTS}#Manifests"),
    Step(f"{MANIFESTS}#Manifests 2", after="shows orders"),
    Step("kubectl delete topics --all"),
    Step("kubectl delete namespace", after="kubectl delete --ignore-not-found -f manifests/pubsub.yaml"),
]

NOT_RUN = {
    "README.md#On Kubernetes": "install.rs runs it, as the installation of the release that the tests share",
    "README.md#On Kubernetes 2": "install.rs runs it",
    f"{BACKUP}#Restore in Kubernetes": "long/backups.rs runs it against an S3 server",
    "kubectl patch pss": "operator/restore.rs runs it after a restore",
    f"{KUBERNETES}#Cluster secret": "long.rs runs it under load",
    "kubectl -n pubsub port-forward": "runs until it is interrupted; the backup's commands include it",
    f"{KAFKA}#External access 2": "needs a cloud load balancer and a DNS name",
    f"{KUBERNETES}#Run a standby cluster": "long/standby.rs runs it with two releases",
    f"{KUBERNETES}#Run a standby cluster 2": "long/standby.rs runs it",
    "kubectl logs deployment/pubsub-mirror": "long/standby.rs runs it",
    f"{CHART}#Read a broker's files": "needs a terminal and an image with sqlite3",
    "docs/operations/runbook.md#A node is lost": "needs a lost node; in long/stranded.rs, the operator takes the same steps",
    "kubectl patch pvc": "needs a storage class that can expand volumes, which kind's cannot",
    "kubectl exec pubsub-broker-2 -- /pubsub cluster recover": "needs the loss of most voters; the process tests cover it",
    "kubectl delete crd": "would delete the Topics of the release that the tests share",
    "helm install --take-ownership": "would take the CRDs from the shared release",
    "helm uninstall pubsub --no-hooks": "replaces the uninstall that LONG runs",
}

PRELUDE = """set -euo pipefail
retrying_curl() { command curl -sS --retry 10 --retry-connrefused --fail-with-body "$@"; }
curl() { retrying_curl "$@"; }
pubsub() { "$PUBSUB_PROGRAM" "$@"; }
shows() { command grep -qF -- "$1" printed || { echo "the output lacks $1" >&2; return 1; }; }
settled() { kubectl rollout status statefulset/pubsub-broker --timeout=8m; kubectl wait --for=condition=Ready pod/pubsub-broker-{0,1,2} --timeout=3m; }
healthy() { kubectl wait --for=jsonpath='{.status.conditions[?(@.type=="Ready")].status}'=True topic/orders --timeout=2m; }
helm() {
    case $1 in
    # The shared release owns the CRDs.
    install) command helm "$@" --set crds.install=false --set broker.minReadySeconds=0 ;;
    # A reader waits for one upgrade before starting the next.
    upgrade) command helm "$@" && settled ;;
    *) command helm "$@" ;;
    esac
}
"""


def documented() -> dict[str, str]:
    """Returns the Kubernetes commands of all pages by name."""
    pages = [ROOT / "README.md", ROOT / MANIFESTS, *ROOT.glob("docs/**/*.md"), *ROOT.glob("charts/*/*.md")]
    found: dict[str, str] = {}
    for page in sorted(pages):
        heading = ""
        pieces = re.finditer(r"^```(\w*)\n(.*?)^```|^#+ ([^\n]*)|`([^`\n]+)`", page.read_text(), re.MULTILINE | re.DOTALL)
        for language, block, title, span in (piece.groups("") for piece in pieces):
            heading = title or heading
            if language == "sh" and re.search(r"\b(kubectl|helm) ", block):
                name = first = f"{page.relative_to(ROOT)}#{heading}"
                number = 1
                while name in found:
                    number += 1
                    name = f"{first} {number}"
                found[name] = block
            elif re.match(r"kubectl \S+ \S|helm \S+ (pubsub|--take)", span):
                found[span] = span
    return found


def matching(name: str, commands: dict[str, str]) -> list[str]:
    """Returns the names of the commands that an entry of a list stands for."""
    return [other for other in commands if other == name or ("#" not in name and other.startswith(name))]


def check(commands: dict[str, str]) -> None:
    listed = [step.name for step in QUICK + LONG] + list(NOT_RUN)
    covered = {found for name in listed for found in matching(name, commands)}
    problems = [f"in no list of {__file__}: {name}" for name in commands if name not in covered]
    problems += [f"on no page: {name}" for name in listed if not matching(name, commands)]
    if problems:
        sys.exit("\n".join(problems))


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def localized(script: str, namespace: str) -> str:
    """Replaces the documented namespace, placeholders and forwarded ports."""
    script = re.sub(r"(-n|--namespace|delete namespace) (pubsub|NAMESPACE)\b", rf"\1 {namespace}", script)
    script = script.replace("pubsub.pubsub.svc", f"pubsub.{namespace}.svc").replace("topic NAME", "topic orders")
    script = script.replace("pubsub-kafka 9095", "pubsub-kafka 9095:9095")
    for port in (8080, 8082, 9095):
        script = re.sub(rf"(?<= ){port}(?=:)|(?:(?<=127\.0\.0\.1:)|(?<=localhost:)){port}\b", str(free_port()), script)
    return script


def run(step: Step, commands: str, namespace: str, work: Path) -> None:
    script = f"{PRELUDE}{step.before}\n{{\n{commands}\n}} >printed\n{step.after}"
    began = time.monotonic()
    (work / "printed").write_text("")
    with (work / "log").open("w") as log:
        shell = subprocess.Popen(
            ["bash", "-c", localized(script, namespace)],
            cwd=work,
            env={**os.environ, "KUBECONFIG": str(work / "kubeconfig")},
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
        )
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                shell.wait(STEP_SECONDS_MAX)
        finally:
            # Port forwards outlive the shell.
            with contextlib.suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGTERM)
    if shell.wait() != 0:
        output = (work / "printed").read_text() + (work / "log").read_text()
        sys.exit(f"{step.name} failed with code {shell.returncode}:\n{commands}\n{output[-4000:]}")
    print(f"{time.monotonic() - began:6.1f} s  {step.name}", flush=True)


def main(mode: str = "", namespace: str = "", only: str = "") -> None:
    if mode != "check" and (mode not in ("quick", "long") or not namespace):
        sys.exit(__doc__)
    commands = documented()
    check(commands)
    if mode == "check":
        return
    with tempfile.TemporaryDirectory() as directory:
        work = Path(directory)
        for name in ("charts", "manifests"):
            (work / name).symlink_to(ROOT / name)
        # The commands change the current namespace.
        shutil.copy(os.environ["KUBECONFIG"], work / "kubeconfig")
        run(Step("select the namespace"), "kubectl config set-context --current --namespace pubsub", namespace, work)
        for step in QUICK if mode == "quick" else LONG:
            if re.search(only, step.name):
                run(step, "\n".join(commands[name] for name in matching(step.name, commands)), namespace, work)
        if mode == "quick":
            run(Step("delete the topic"), QUICK_CLEANUP, namespace, work)


if __name__ == "__main__":
    main(*sys.argv[1:])
