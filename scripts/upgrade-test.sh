#!/usr/bin/env bash
# Upgrades a cluster to this checkout under load (tests/upgrade): from the last release, and from 0.3.0, whose volumes are migrated.
# --quick skips the ten minutes after which the feature level could rise.
# PUBSUB_PROGRAM, PUBSUB_RELEASED_PROGRAM, PUBSUB_OLDER_PROGRAM (0.3.0) and PUBSUB_OUTDATED_PROGRAM (0.2.0) name existing programs;
# otherwise they are built.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
venv=${PUBSUB_CLIENTS_CACHE:-$HOME/.cache/pubsub/clients}/upgrade
release_0_2_0=6317a832c142a4fe01164a17f04260dce7ad13ff
release_0_3_0=ffe5822c6846e5497c89ec20c9f973a87298ed1d
selection=()
case ${1:-} in
'') ;;
--quick) selection=(-k 'not feature_level') ;;
*)
    printf 'usage: upgrade-test.sh [--quick]\n' >&2
    exit 2
    ;;
esac

if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --quiet -p pubsub-cli
    PUBSUB_PROGRAM=${CARGO_TARGET_DIR:-$root/target}/debug/pubsub
fi
PUBSUB_RELEASED_PROGRAM=$("$root/scripts/released.sh")
if [ -z "${PUBSUB_OUTDATED_PROGRAM:-}" ]; then
    PUBSUB_OUTDATED_PROGRAM=$(PUBSUB_RELEASED_PROGRAM='' "$root/scripts/released.sh" "$release_0_2_0")
fi
if [ -z "${PUBSUB_OLDER_PROGRAM:-}" ]; then
    PUBSUB_OLDER_PROGRAM=$(PUBSUB_RELEASED_PROGRAM='' "$root/scripts/released.sh" "$release_0_3_0")
fi
export PUBSUB_PROGRAM PUBSUB_RELEASED_PROGRAM PUBSUB_OLDER_PROGRAM PUBSUB_OUTDATED_PROGRAM

# An environment whose creation was interrupted has no pip.
"$venv/bin/python" -m pip --version >/dev/null 2>&1 || "${PYTHON:-python3}" -m venv --clear "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check httpx==0.29.0 pytest==9.2.0 confluent-kafka==2.16.2 ruff
"$venv/bin/ruff" check --quiet --no-cache "$root/tests/upgrade"
PYTHONPATH=$root/clients/python/tests:$root/tests/kafka PYTHONDONTWRITEBYTECODE=1 \
    "$venv/bin/python" -m pytest -v -s -x --tb=short -p no:cacheprovider ${selection[@]+"${selection[@]}"} "$root/tests/upgrade"
