"""Rolling upgrades from the real program of the last release. `make upgrade-test` runs them; the tests build on each other."""

from __future__ import annotations

import filecmp
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest
from deployment import (
    CURRENT,
    CURRENT_LEVEL,
    RELEASED,
    RELEASED_LEVEL,
    SCALE,
    Deployment,
)
from load import running
from upgrade import Upgrade

#: The cluster at level 1 comes last. Left with brokers of both releases for ten minutes, it rises to the release's level.
LEVELS = (RELEASED_LEVEL, 1)
#: How long after the last broker's upgrade the controller raises the level, in seconds.
RAISE_DELAY = 600 * SCALE
#: The broker that is rolled back, and upgraded last.
LAST = 3

type Upgrades = dict[int, Upgrade]


@pytest.fixture(scope="module")
def upgrades(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Upgrades]:
    assert not filecmp.cmp(RELEASED, CURRENT), "both programs are the same"
    with ExitStack() as stack:
        found = {}
        for level in LEVELS:
            # The Kafka port requests level 8.
            deployment = Deployment(tmp_path_factory.mktemp(f"level-{level}-"), has_kafka=level >= 8)
            found[level] = Upgrade(stack.enter_context(closing(deployment)), level)
        yield found


@contextmanager
def all_running(upgrades: Upgrades, pause: float) -> Iterator[Callable[[], None]]:
    """Run the loads of all clusters. Yields a function that waits until each client has made progress."""
    with ExitStack() as stack:
        waits = [stack.enter_context(running(upgrade.loads, pause)) for upgrade in upgrades.values()]

        def progress() -> None:
            for wait in waits:
                wait()

        yield progress


def test_a_backup_of_the_release_keeps_its_partitions_and_values(upgrades: Upgrades, tmp_path: Path) -> None:
    source = upgrades[RELEASED_LEVEL]
    declared = source.meanings.add_topic()
    backup = str(tmp_path / "backup")
    source.deployment.command(RELEASED, "backup", backup, "--quiet")

    with closing(Deployment(tmp_path)) as target:
        target.found(CURRENT, CURRENT_LEVEL)
        # The operator creates topics before a restore, with the current defaults.
        declared.create(target)
        target.command(CURRENT, "restore", backup, "--quiet")
        target.grant_token()

        for topic in source.meanings.topics:
            topic.check(target)


@pytest.mark.parametrize("level", LEVELS)
def test_nothing_is_lost_or_changed_in_a_rolling_upgrade_with_a_rollback(upgrades: Upgrades, level: int) -> None:
    upgrade = upgrades[level]
    with running(upgrade.loads, pause=0.1) as progress:
        progress()
        upgrade.deployment.upgrade_discovery()
        for broker in (3, 2, 1):
            upgrade.replace(broker, CURRENT, progress)
            upgrade.assert_level_stays()

        # The released broker must understand a topic that only current brokers have seen.
        upgrade.meanings.add_topic()
        upgrade.replace(LAST, RELEASED, progress)
        upgrade.assert_level_stays()
    upgrade.check()


def test_the_release_can_take_a_backup_back_while_a_rollback_is_possible(upgrades: Upgrades, tmp_path: Path) -> None:
    deployment = upgrades[RELEASED_LEVEL].deployment
    deployment.command(CURRENT, "backup", str(tmp_path / "backup"), "--quiet")

    with closing(Deployment(tmp_path)) as target:
        target.found(RELEASED, RELEASED_LEVEL)
        target.command(CURRENT, "restore", str(tmp_path / "backup"), "--quiet")
        target.grant_token()
        for topic in upgrades[RELEASED_LEVEL].meanings.topics:
            topic.check(target)


def test_the_feature_level_rises_under_load_ten_minutes_after_the_last_upgrade(upgrades: Upgrades) -> None:
    """Both clusters wait at the same time, and under little load until the last minute."""
    earliest = time.monotonic() + RAISE_DELAY
    for upgrade in upgrades.values():
        with running(upgrade.loads, pause=0.1) as progress:
            upgrade.replace(LAST, CURRENT, progress)
    latest = time.monotonic() + RAISE_DELAY + 120

    with ExitStack() as stack:
        # Brokers return leaderships by themselves during this time.
        for upgrade in upgrades.values():
            stack.enter_context(upgrade.deployment.disruption())

        with all_running(upgrades, pause=2) as progress:
            while time.monotonic() < earliest - 60:
                for upgrade in upgrades.values():
                    upgrade.assert_level_stays()
                progress()

        with all_running(upgrades, pause=0.3) as progress:
            for upgrade in upgrades.values():
                while upgrade.deployment.feature_levels() != {CURRENT_LEVEL}:
                    assert time.monotonic() < latest, f"the cluster stays at level {upgrade.level}"
                    progress()
                upgrade.report(f"reached level {CURRENT_LEVEL}")
                upgrade.meanings.add_topic()
            progress()

    for upgrade in upgrades.values():
        upgrade.check()


@pytest.mark.parametrize("level", LEVELS)
def test_the_new_feature_level_refuses_the_release_and_survives_restarts(upgrades: Upgrades, level: int) -> None:
    upgrade = upgrades[level]
    with running(upgrade.loads, pause=0.1) as progress:
        with upgrade.deployment.disruption():
            upgrade.deployment.stop(f"broker-{LAST}")
            upgrade.deployment.assert_refused(LAST, RELEASED)
            upgrade.start_and_lead(LAST, CURRENT)
        for broker in (2, 1):
            upgrade.replace(broker, CURRENT, progress)
    upgrade.check()
