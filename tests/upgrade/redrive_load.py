"""Jobs that are dead-lettered throughout an upgrade, and redriven whenever the brokers can."""

from __future__ import annotations

from cluster import eventually
from deployment import CURRENT_LEVEL, DEADLINE, Deployment, body
from http_load import Publisher
from load import Load, Steps

TOPIC, GROUP = "redriven", "redrivers"
QUEUE = {"topic": TOPIC, "group_id": GROUP}


class RedriveLoad(Load):
    """Every job fails once. It must come back after a redrive, and never after its acknowledgement."""

    def __init__(self, deployment: Deployment) -> None:
        super().__init__(deployment)
        self.publisher = Publisher(deployment, TOPIC, per_request=1)
        self.failed: set[int] = set()
        self.finished: set[int] = set()
        settings = {"topic": TOPIC, "ack_wait_ms": 5_000, "max_attempts": 1_000}
        deployment.call("PATCH", f"/groups/{GROUP}", json=settings, admin=True)

    def clients(self) -> dict[str, Steps]:
        return {"redriving worker": self.work()}

    def work(self) -> Steps:
        for _ in self.publisher.steps():
            yield self.redrive_and_take()

    def redrive_and_take(self) -> bool:
        """Return whether a job was acknowledged. Current brokers redrive only at their own feature level."""
        response = self.deployment.send("POST", f"/groups/{GROUP}/redrive", json={"topic": TOPIC}, admin=True)
        if response is not None and response.json().get("code") != "UNSUPPORTED":
            body(response)

        response = self.deployment.send("POST", "/take", json={**QUEUE, "max_records": 50, "timeout_ms": 500})
        jobs = {} if response is None else {job["receipt"]: job["value"] for job in body(response)["records"]}
        if not jobs:
            return False
        assert not self.finished & set(jobs.values()), f"jobs came back after their acknowledgement: {jobs}"

        done = {receipt for receipt, number in jobs.items() if number in self.failed}
        dead = jobs.keys() - done
        response = self.deployment.retry("POST", "/ack", json={**QUEUE, "done": list(done), "dead": list(dead)})
        if response.json().get("code") != "RECEIPT_EXPIRED":
            body(response)
        refused = set(response.json().get("refused", []))
        self.failed |= {jobs[receipt] for receipt in dead - refused}
        self.finished |= {jobs[receipt] for receipt in done - refused}
        return response.is_success

    def check(self) -> str:
        jobs = len(self.publisher.acknowledged)

        def drained() -> bool | None:
            self.redrive_and_take()
            return len(self.finished) == jobs or None

        if self.deployment.feature_levels() == {CURRENT_LEVEL}:
            eventually("all jobs are redriven and finished", drained, DEADLINE)
            assert not self.redrive_and_take()
        return f"{len(self.finished)} of {jobs} jobs redriven and finished once"
