#!/usr/bin/env bash
# Tests the SQS API with real SDKs, against real brokers with authentication on.
#
#   sqs.sh [tests PATTERN]        boto3 beside moto, other protocols on the same queue, backups and promotions,
#                                 and awkward values through every writer and reader
#   sqs.sh applications [PATTERN] Celery, sqs-consumer, the Go SDK, Spring Cloud AWS and Symfony Messenger, through
#                                 a broker kill, and the life of a queue under OpenTofu
#
# A pattern is that of `pytest -k`.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
# shellcheck source=installed.sh
source "$root/scripts/installed.sh"
sources=$root/tests/sqs
applications=$sources/applications
mode=${1:-tests}

sqs_python() {
    "${PYTHON:-python3}" -m venv "$1" &&
        "$1/bin/pip" install --quiet --disable-pip-version-check --requirement "$sources/requirements.txt"
}

sqs_node() {
    npm install --silent --no-audit --no-fund --no-package-lock --prefix "$1" sqs-consumer@15.0.5 @aws-sdk/client-sqs@3.1197.0
}

sqs_jars() {
    mvn --quiet --batch-mode -Dmaven.repo.local="$cache/maven" -f "$applications/spring/pom.xml" \
        "$maven_plugin:copy-dependencies" -DoutputDirectory="$1"
}

build_applications() {
    local modules jars go
    modules=$(installed sqs_node)
    ln -s "$modules/node_modules" "$SQS_BUILT/node_modules"
    cp "$applications/consumer.mjs" "$SQS_BUILT"

    go=$("$root/scripts/go.sh")/go
    (cd "$applications/go" && GOMODCACHE=$cache/go GOFLAGS=-modcacherw "$go" build -o "$SQS_BUILT/go" .)

    jars=$(installed sqs_jars "$applications/spring/pom.xml")
    ln -s "$jars" "$SQS_BUILT/jars"
    javac -proc:none -parameters -encoding UTF-8 -Xlint:all,-path -Werror -cp "$jars/*" -d "$SQS_BUILT" "$applications"/spring/*.java
}

if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --quiet --workspace --bins
    PUBSUB_PROGRAM=${CARGO_TARGET_DIR:-$root/target}/debug/pubsub
fi
PUBSUB_PROGRAM=$(realpath "$PUBSUB_PROGRAM")
SQS_BUILT=$(mktemp -d)
trap 'rm -rf "$SQS_BUILT"' EXIT
export PUBSUB_PROGRAM SQS_BUILT PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$sources:$root/clients/python/src:$root/clients/python/tests
pytest=("$(installed sqs_python "$sources/requirements.txt")/bin/python" -u -m pytest --tb=short -p no:cacheprovider -k "${2:-}")

cd "$sources"
case $mode in
tests) "${pytest[@]}" -q --timeout 180 test_*.py ;;
applications) build_applications && "${pytest[@]}" -v --timeout 1800 applications/check_*.py ;;
*) printf 'sqs: unknown argument %s: use tests or applications\n' "$mode" >&2 && exit 2 ;;
esac
