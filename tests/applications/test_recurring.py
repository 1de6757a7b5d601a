"""examples/recurring: the container's command against a real broker, with the variable that Kubernetes would substitute."""

import yaml
from cluster import ROOT


def test_each_scheduled_run_publishes_one_job_however_often_its_pod_runs(client, pubsub):
    cron_job = next(yaml.safe_load_all((ROOT / "examples/recurring/report.yaml").read_text()))
    [container] = cron_job["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    [variable] = [entry["name"] for entry in container["env"] if "valueFrom" in entry]
    pubsub("topic", "create", "reports", "--rf", "1", "--dedup-window", "3h").finish()

    def run_pod(job_name):
        return pubsub(*(argument.replace(f"$({variable})", job_name) for argument in container["args"]))

    first, second = "nightly-report-29976660", "nightly-report-29978100"
    for pod in [run_pod(first), run_pod(first)]:
        pod.finish()
    assert "duplicate" in run_pod(first).finish()
    assert "duplicate" not in run_pod(second).finish()

    jobs = client.take("reports", "reporters", max_records=10)
    assert [job.value for job in jobs] == [{"report": "sales", "run": first}, {"report": "sales", "run": second}]
