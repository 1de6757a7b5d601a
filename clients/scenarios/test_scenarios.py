"""Runs the table of scenarios against every client. Select with `-k`, for example `-k 'sigterm and javascript'`."""

from __future__ import annotations

import traceback
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing

import pytest
from cluster import Cluster
from stage import Actor
from table import TABLE, Scenario


def play(scenario: Scenario, clients: list[str]) -> dict[str, str]:
    """Play a scenario with all clients at once; return the report of each one that failed."""
    failures: dict[str, str] = {}
    with ExitStack() as stack:
        other = stack.enter_context(closing(Cluster(1))) if scenario.tunnelled else None
        cluster = stack.enter_context(closing(Cluster(scenario.brokers, other.url(1) if other else None)))
        actors = [Actor(client, cluster, other) for client in clients]
        playing = {actor.client: scenario.play(actor) for actor in actors}
        try:
            with ThreadPoolExecutor(len(clients)) as pool:
                while playing:
                    steps = {client: pool.submit(next, faults, None) for client, faults in playing.items()}
                    fault = None
                    for client, step in steps.items():
                        if error := step.exception():
                            failures[client] = "".join(traceback.format_exception(type(error), error, error.__traceback__))
                        if error or step.result() is None:
                            del playing[client]
                        else:
                            fault = step.result()
                    if fault:
                        fault(cluster)
        finally:
            written = {actor.client: actor.close() for actor in actors}
    return {client: f"{failure}\n{written[client]}" for client, failure in failures.items()}


@pytest.fixture(scope="module")
def plays(request: pytest.FixtureRequest) -> Iterator[dict[str, Future[dict[str, str]]]]:
    """The selected scenarios, two at a time."""
    selected: dict[str, list[str]] = {}
    for item in request.session.items:
        if isinstance(item, pytest.Function) and item.function is test_scenario:
            selected.setdefault(str(item.callspec.params["scenario"]), []).append(str(item.callspec.params["client"]))
    pool = ThreadPoolExecutor(2)
    yield {name: pool.submit(play, TABLE[name], clients) for name, clients in selected.items()}
    pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize(("scenario", "client"), [(name, client) for name, scenario in TABLE.items() for client in scenario.clients])
def test_scenario(plays: dict[str, Future[dict[str, str]]], scenario: str, client: str) -> None:
    failure = plays[scenario].result().get(client)
    if failure:
        pytest.fail(failure, pytrace=False)
