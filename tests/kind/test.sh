#!/usr/bin/env bash
# test.sh [--quick] [NAME]   sets everything up, runs the suite on kind, saves logs, and cleans up, also after a failure
# NAME is a part of a test's name, and leaves out the tests of the chart and the operator that need no cluster.
# --quick leaves out what takes minutes, uses an image of the development build unless PROFILE says otherwise, and saves logs
# only after a failure.
# PUBSUB_KIND_CLUSTER (pubsub-test) names the cluster. PUBSUB_KIND_KEEP=1 uses one that is up and keeps it;
# PUBSUB_KIND_LOGS (target/kind-logs) is where logs go; PUBSUB_SKIP_KIND=1 accepts a machine that can't run containers.
set -uo pipefail
# Not the one of `make kind-up`, which somebody may be working with.
export PUBSUB_KIND_CLUSTER=${PUBSUB_KIND_CLUSTER:-pubsub-test}
source "$(dirname "$0")/steps.sh"

logs=${PUBSUB_KIND_LOGS:-$root/target/kind-logs}
quick=0
name=${1:-}
tests=("$@")
operator_tests=(--include-ignored)
# All packages, or most crates would be compiled once more.
kubernetes_tests=(--workspace --features pubsub-tests/kubernetes)
# A run that hangs must end while there is still time to save logs.
suite_seconds_max=4500
if [ "${1:-}" = --quick ]; then
    quick=1
    name=${2:-}
    tests=(--skip long:: "${@:2}")
    operator_tests+=(--skip many:: --skip restore:: --skip revisions:: --skip rollouts:: --skip scaling::)
    suite_seconds_max=1500
    export PROFILE=${PROFILE:-dev}
fi
# The seeded sequences run only when they are asked for.
case $name in
sequence::*) suite_seconds_max=4500 ;;
*) tests+=(--skip sequence::) ;;
esac

# Held by all that this run starts, so that the next one begins only when the last test has ended, whatever ended this script.
exec 8>"$cache/kind-test.lock"
if ! flock -n 8; then
    say "waiting for the end of another run"
    flock -w 3600 8 || fail "another run did not end within an hour; fuser $cache/kind-test.lock names its processes"
fi

# The programs too, which the operator's tests start.
build_tests() {
    cd "$root" && cargo build --quiet --workspace --bins --tests &&
        cargo test --quiet "${kubernetes_tests[@]}" --test chart --test operator --test kind --no-run
}

# Against a Kubernetes API that has no nodes.
chart_and_operator() {
    cd "$root" && cargo test --no-fail-fast "${kubernetes_tests[@]}" --test chart --test operator -- "${operator_tests[@]}"
}

tested=0
"$kind_directory/packages.sh" && step "build the tests" build_tests || exit 1
if [ -z "$name" ]; then
    "$kind_directory/prepare.sh" || exit 1
    step "chart and operator" chart_and_operator || tested=1
fi
"$kind_directory/docker.sh" up || {
    status=$?
    [ "$status" = 2 ] && [ "${PUBSUB_SKIP_KIND:-0}" = 1 ] || exit "$status"
    say "the cluster's tests are left out, as PUBSUB_SKIP_KIND=1 allows"
    exit "$tested"
}

suite_pid=
finish() {
    trap - EXIT INT TERM
    if [ -n "$suite_pid" ]; then
        kill "$suite_pid" 2>/dev/null
        wait "$suite_pid" 2>/dev/null
    fi
    if [ "$quick" = 0 ] || [ "$status" != 0 ]; then
        step "save logs" timeout --foreground 300 "$kind_directory/logs.sh" "$logs"
    fi
    if [ "${PUBSUB_KIND_KEEP:-0}" != 1 ]; then
        "$kind_directory/cluster.sh" down
        "$kind_directory/docker.sh" down
    fi
    exit "$status"
}

# In the background, so that a signal reaches this script at once; `timeout` ends all that the suite has started.
suite() {
    local outcome
    (cd "$root" && exec timeout --kill-after 30 "$suite_seconds_max" cargo test "${kubernetes_tests[@]}" --test kind -- --ignored --test-threads 1 --nocapture "${tests[@]}") &
    suite_pid=$!
    wait "$suite_pid"
    outcome=$?
    suite_pid=
    [ "$outcome" != 124 ] || say "the suite did not end within $suite_seconds_max s"
    return "$outcome"
}

set_up() {
    step "image" "$root/scripts/image.sh" &&
        step "cluster" "$kind_directory/cluster.sh" up >/dev/null &&
        "$kind_directory/cluster.sh" load && "$kind_directory/python-image.sh"
}

trap 'status=130; finish' INT TERM
trap finish EXIT
status=1
# What a run left that was killed.
[ "${PUBSUB_KIND_KEEP:-0}" = 1 ] || "$kind_directory/cluster.sh" down || exit 1
set_up || exit 1
status=$tested
use_programs
export KUBECONFIG=$kubeconfig
step "cluster's tests" suite || status=$?
# Faults may make some. They were refused, which is what the rule is for, and their number is worth knowing.
[ "${PUBSUB_KIND_HERMETIC:-1}" != 1 ] || say "packets kept on this machine: $("$kind_directory/cluster.sh" escaped)"
exit "$status"
