#!/usr/bin/env bash
# Installs the Python and the JavaScript client from this checkout, each with one command and outside of it, and runs their tests
# against a cluster of real brokers; then the scenarios that all clients share, and Kafka clients. Packages come from wherever pip and
# npm are configured to get them.
#
# `scripts/clients.sh compatibility` instead tests the clients of the last release against these brokers, and these clients against
# the brokers of that release.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
cache=${PUBSUB_CLIENTS_CACHE:-$HOME/.cache/pubsub/clients}
python=${PYTHON:-python3}
mode=${1:-all}
failed=()

fail() {
    printf 'clients: %s\n' "$*" >&2
    exit 1
}

[ "$mode" = all ] || [ "$mode" = compatibility ] || fail "unknown argument $mode: the only one is 'compatibility'"
if ! node -e 'process.exit(Number(process.versions.node.split(".")[0]) < 26 ? 1 : 0)' 2>/dev/null || ! command -v npm >/dev/null; then
    fail 'node or npm is missing, or Node is older than 26: install Node (https://nodejs.org/en/download)'
fi
"$python" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 15))' 2>/dev/null ||
    fail "$python is missing, is older than 3.15, or has no venv: install Python (https://www.python.org/downloads)"

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Of several checkouts of a machine each has its own place: an installed package is that of one checkout.
place=$cache/$(printf '%s' "$root" | cksum | cut -d ' ' -f 1)
mkdir -p "$place"
export PUBSUB_ROOT=$root PYTHONDONTWRITEBYTECODE=1
if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --quiet --workspace --bins
    export PUBSUB_PROGRAM=${CARGO_TARGET_DIR:-$root/target}/debug/pubsub
fi

# Returns the sum of the numbers in the pieces of a log that look like this.
count() {
    { grep -oE "$2" "$1" || true; } | tr -cd '0-9\n' | awk '{ sum += $1 } END { print sum + 0 }'
}

# Runs tests, and reports how many passed and failed in the format of the other tests.
counted() {
    local log outcome=0
    log=$(mktemp "$work/log.XXXXXX")
    "$@" 2>&1 | tee "$log" || outcome=1
    printf 'test result: clients. %s passed; %s failed\n' \
        "$(count "$log" '[0-9]+ passed|(#|ℹ) pass [0-9]+')" "$(count "$log" '[0-9]+ (failed|error)|(#|ℹ) fail [0-9]+')"
    return "$outcome"
}

# Runs two functions side by side, since tests mostly wait for brokers. The output of the second comes last.
together() {
    "$2" >"$work/$2" 2>&1 &
    local second=$!
    "$1" || failed+=("$1")
    wait "$second" || failed+=("$2")
    cat "$work/$2"
    [ ${#failed[@]} = 0 ] || fail "failed: ${failed[*]}"
}

pip_install() {
    "$place/venv/bin/pip" install --quiet --disable-pip-version-check --constraint "$root/tests/constraints.txt" "$@"
}

install_python() {
    # One that was interrupted has no pip.
    "$place/venv/bin/python" -m pip --version >/dev/null 2>&1 || "$python" -m venv --clear "$place/venv" || return
    pip_install "${PUBSUB_ROOT}/clients/python[test]" || return
    # The checkout's version never changes while it is worked on, so that pip must be told to look again.
    pip_install --force-reinstall --no-deps "$PUBSUB_ROOT/clients/python"
}

install_javascript() {
    local here=$place/javascript
    # npm would keep what is installed: the checkout's version never changes while it is worked on.
    rm -rf "$here/tests" "$here/node_modules/pubsub-client" "$here/node_modules/.package-lock.json"
    mkdir -p "$here"
    printf '{"private": true, "type": "module"}\n' >"$here/package.json"
    # npm would link a directory; what is tested is what a user gets. Packing compiles the sources, which checks their types.
    npm install --loglevel error --no-audit --no-fund --no-package-lock --prefix "$here" --install-links \
        "$PUBSUB_ROOT/clients/javascript" typescript@7.1.2 @types/node@26.6.13 \
        @opentelemetry/api@1.9.1 @opentelemetry/sdk-trace-node@2.12.2 || return
    cp -r "$PUBSUB_ROOT/clients/javascript/tests" "$here/tests"
}

# Runs pytest in a directory. A background job ignores SIGINT, and so would the programs that the tests interrupt.
# A shell cannot undo that, but Python can.
pytest_in() {
    local main='import pytest, signal; signal.signal(signal.SIGINT, signal.default_int_handler); raise SystemExit(pytest.main())'
    (cd "$1" && NODE_PATH=$place/javascript/node_modules "$place/venv/bin/python" -c "$main" -q "${@:2}")
}

# One file after the other: each starts a cluster of its own.
node_test() {
    local file outcome=0
    for file in "$@"; do
        (cd "$place/javascript" && node --test "$file") || outcome=1
    done
    return "$outcome"
}

test_python() {
    (cd "$root/clients/python" && "$place/venv/bin/mypy" --cache-dir "$place/mypy" src) || return
    counted pytest_in "$root/clients/python"
}

test_javascript() {
    counted node_test "$place"/javascript/tests/*.test.js
}

test_scenarios() {
    counted pytest_in "$root/clients/scenarios"
}

# Those that are written in other languages stand on one of these.
test_kafka() {
    local here=$place/kafka
    mkdir -p "$here"
    pip_install confluent-kafka kafka-python==3.0.13 ruff || return
    "$place/venv/bin/ruff" check --quiet --no-cache "$root/tests/kafka" || return
    npm install --silent --no-audit --no-fund --no-package-lock --prefix "$here" kafkajs@2.2.4 || return
    rm -rf "$here/tests" && cp -r "$root/tests/kafka" "$here/tests" || return
    counted pytest_kafka "$here"
}

# What librdkafka says of brokers that are killed is no news.
pytest_kafka() {
    pytest_in "$1/tests" --timeout 120 -W ignore -p no:cacheprovider 2>"$1/errors"
}

# The tests that use real brokers, and that both versions of the clients have.
python_against_brokers() {
    counted pytest_in "$PUBSUB_ROOT/clients/python" tests/test_{applications,cluster,documents,stream,work}.py
}

javascript_against_brokers() {
    counted node_test tests/{applications,cluster,documents,groups,stream,work}.test.js
}

compatibility() {
    local current=$PUBSUB_PROGRAM place=$place commit released
    local -x PUBSUB_ROOT=$root
    commit=$(sed -n 's/^last_release=//p' "$root/scripts/released.sh")
    released=$("$root/scripts/released.sh")

    printf '== these clients, brokers of the last release\n'
    together install_python install_javascript
    PUBSUB_PROGRAM=$released together python_against_brokers javascript_against_brokers
    PUBSUB_PROGRAM=$released PUBSUB_CLI=$current PUBSUB_RUST_DRIVER=$(dirname "$current")/pubsub-scenario-driver \
        counted pytest_in "$root/clients/scenarios" test_scenarios.py

    printf '== clients of the last release, these brokers\n'
    # The released CLI stands for the released Rust client, which it is built on.
    PUBSUB_CLI=$released counted pytest_in "$root/clients/scenarios" test_scenarios.py -k 'cli]'
    mkdir "$work/$commit"
    git -C "$root" archive "$commit" clients | tar -x -C "$work/$commit"
    PUBSUB_ROOT=$work/$commit place=$place/released
    mkdir -p "$place"
    together install_python install_javascript
    together python_against_brokers javascript_against_brokers
}

if [ "$mode" = compatibility ]; then
    compatibility
else
    together install_python install_javascript
    together test_python test_javascript
    together test_kafka test_scenarios
fi
