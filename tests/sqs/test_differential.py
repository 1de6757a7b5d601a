"""Compares Pubsub with moto, an imitation of SQS, through boto3."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Iterator

import pytest
import scenarios
from botocore import xform_name
from deployment import Deployment, connect
from differences import differences
from moto.server import ThreadedMotoServer
from scenarios import SCENARIOS, Observer


@pytest.fixture(scope="module")
def moto() -> Iterator[object]:
    logging.getLogger("werkzeug").setLevel(logging.CRITICAL)
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    yield connect("http://{}:{}".format(*server.get_host_and_port()), "testing", "testing")
    server.stop()


@pytest.mark.parametrize("name", SCENARIOS)
def test_results_and_errors_are_those_of_moto(name: str, site: Deployment, moto: object) -> None:
    theirs, ours = Observer(moto, f"{name}-"), Observer(site.sqs, f"{name}-")
    SCENARIOS[name](theirs)
    SCENARIOS[name](ours)

    expected = dict(theirs.results)
    for label, change in differences(name).items():
        expected[label] = change(expected[label]) if callable(change) else change
        assert expected[label] != theirs.results[label], f"{label} no longer differs"
    wrong = [label for label in expected if ours.results[label] != expected[label]]
    assert not wrong, "\n".join(f"{it}:\n  expected {expected[it]}\n  got      {ours.results[it]}" for it in wrong)


def test_the_scenarios_call_every_action(site: Deployment) -> None:
    source = inspect.getsource(scenarios)
    # moto has no move tasks, so test_moves.py covers those.
    actions = [xform_name(it) for it in site.sqs.meta.service_model.operation_names if "MoveTask" not in it]
    assert [action for action in actions if f'"{action}"' not in source] == []
