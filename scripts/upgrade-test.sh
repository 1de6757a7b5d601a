#!/usr/bin/env bash
# Upgrades clusters from the last release to this checkout under load (tests/upgrade).
# --quick skips the ten minutes after which the feature level rises.
# PUBSUB_PROGRAM and PUBSUB_RELEASED_PROGRAM name existing programs; otherwise they are built.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
venv=${PUBSUB_CLIENTS_CACHE:-$HOME/.cache/pubsub/clients}/upgrade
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
export PUBSUB_PROGRAM PUBSUB_RELEASED_PROGRAM

# An environment whose creation was interrupted has no pip.
"$venv/bin/python" -m pip --version >/dev/null 2>&1 || "${PYTHON:-python3}" -m venv --clear "$venv"
"$venv/bin/pip" install --quiet --disable-pip-version-check httpx==0.29.0 pytest==9.2.0 confluent-kafka==2.16.2 ruff
"$venv/bin/ruff" check --quiet --no-cache "$root/tests/upgrade"
PYTHONPATH=$root/clients/python/tests PYTHONDONTWRITEBYTECODE=1 \
    "$venv/bin/python" -m pytest -v -s -x --tb=short -p no:cacheprovider ${selection[@]+"${selection[@]}"} "$root/tests/upgrade"
