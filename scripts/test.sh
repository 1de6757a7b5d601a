#!/usr/bin/env bash
# Runs checks in named stages, and ends with the number of tests that passed and failed.
#
#   test.sh          the Rust tests that need only Rust and a C compiler
#   test.sh extra    the lints, and the tests that need other programs; further arguments select some stages of those tests
#   test.sh all      both
#   test.sh lint     only the lints
#   test.sh process  only the tests that start brokers; further arguments select some by name
#
# A stage that exits with 77 lacks a program and is reported as skipped. If CI is set, that is a failure.
set -uo pipefail

cd "$(dirname "$0")/.." || exit 1
work=$(mktemp -d)
mode=${1:-rust}
built=${CARGO_TARGET_DIR:-$PWD/target}/debug
background=
# Other packages, or other features, would compile most crates once more.
everything=(--workspace --features pubsub-tests/kubernetes)
# The process tests that need an S3 server.
s3_tests=(backup::bucket:: restored_from_a_bucket)

clean_up() {
    [ -z "$background" ] || kill -- "-$background" 2>/dev/null
    rm -rf "$work"
}
trap clean_up EXIT

stage() {
    local name=$1 start=$SECONDS outcome
    shift
    printf '\n== %s\n' "$name"
    "$@" 2>&1 | tee "$work/$name.log"
    case ${PIPESTATUS[0]} in
    0) outcome=ok ;;
    77) outcome=skipped ;;
    *) outcome=failed ;;
    esac
    printf '%s\n' "$name" >>"$work/$outcome"
    printf '== %s: %s in %s s\n' "$name" "$outcome" "$((SECONDS - start))"
}

# Starts stages that use the processor time which the other stages leave. Their output is held until join_background.
in_background() {
    # With job control, the stages get a process group that clean_up can stop.
    set -m
    "$@" </dev/null >"$work/background.out" 2>&1 &
    background=$!
    set +m
}

join_background() {
    wait "$background" || printf 'background\n' >>"$work/failed"
    background=
    cat "$work/background.out"
}

# Fails before anything is built if the extra stages lack a program.
check_prerequisites() {
    local missing=()
    "${PYTHON:-python3}" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 15))' 2>/dev/null ||
        missing+=('Python 3.15 or newer, with venv')
    { node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)' && command -v npm; } >/dev/null 2>&1 ||
        missing+=('Node 26 or newer, with npm')
    command -v javac >/dev/null || missing+=('a JDK, version 25 or newer')
    command -v mvn >/dev/null || missing+=('Maven 3.10 or newer')
    command -v micromamba >/dev/null || missing+=(micromamba)

    if [ ${#missing[@]} != 0 ]; then
        printf 'make test-all also needs:\n' >&2
        printf '  %s\n' "${missing[@]}" >&2
        exit 1
    fi
    cat <<'TEXT'
The first run downloads these into ~/.cache/pubsub:
  from PyPI           pytest, mypy, ruff, Kafka clients, boto3, moto and the libraries in tests/constraints.txt
  from npm            TypeScript, Biome, Playwright, Kafka clients, OpenTelemetry and an OIDC provider
  from Maven Central  Kafka's Java client
  from conda-forge    Garage (an S3 server), cargo-deny and shellcheck
  from Go's proxy     the modules that `go vet` needs, and a newer Go if the installed one is too old
As root on Debian, it also installs the packages chromium and golang-go if they are missing.
TEXT
}

# lint_stages NICENESS
lint_stages() {
    stage clippy nice -n "$1" cargo clippy "${everything[@]}" --all-targets --quiet -- -D warnings
    stage rustdoc nice -n "$1" env RUSTDOCFLAGS="-D warnings" cargo doc --workspace --no-deps --quiet
    stage manual tests/kind/pages.py check
    stage linters nice -n "$1" scripts/lint.sh
}

# These and the checking stages have no deadlines, so they can run with the lowest priority.
computing_stages() {
    stage simulated process_tests 19 simulated "${s3_tests[@]/#/--skip=}"
    stage test-programs nice -n 19 cargo build --workspace --bins --tests --quiet
}

checking_stages() {
    stage simulator nice -n 19 cargo test --workspace --test sim
    stage tidy nice -n 19 cargo test --workspace --test tidy
    stage doc-tests nice -n 19 cargo test --workspace --no-fail-fast --doc
    stage simulation nice -n 19 "$built/pubsub-simulate" sample
}

# The Rust tests that have no stage of their own, and need no Kubernetes.
rust_tests() {
    local file name programs=()
    for file in */tests/*.rs */tests/*/main.rs tests/*/tests/*.rs; do
        name=$(basename "${file%/main.rs}" .rs)
        case $name in
        process | combined | sim | tidy | docs | chart | operator | kind) ;;
        *) [ ! -f "$file" ] || programs+=(--test "$name") ;;
        esac
    done
    cargo test --workspace --no-fail-fast --lib --bins "${programs[@]}"
}

manual_examples() {
    command -v curl >/dev/null || {
        printf 'curl is missing\n'
        return 77
    }
    cargo test --workspace --test docs
}

# process_tests NICENESS simulated|real FILTER...
# Without Cargo, which would wait for the background stages to release the build directory.
process_tests() {
    local program outcome=0
    while read -r program; do
        nice -n "$1" "$built/pubsub-simulate" tests --only "$2" --seed "${SEED:-1}" "$program" -- "${@:3}" </dev/null || outcome=1
    done <<<"$process_programs"
    return "$outcome"
}

build() {
    # Tests start the real programs, and must not find those of an older build.
    stage programs cargo build --workspace --lib --bins --test process --test combined --quiet
    if grep -qsx programs "$work/failed"; then
        exit 1
    fi

    process_programs=$(cargo test --workspace --test process --test combined --no-run --quiet --message-format json |
        sed -En 's/.*"executable":"([^"]*\/(process|combined)-[^"/]*)".*/\1/p')
    export PUBSUB_PROGRAM=$built/pubsub
}

# Tests of real processes wait about half of the time, so everything without a deadline runs beside them.
rust_stages() {
    in_background computing_stages
    stage real-processes process_tests 0 real "${s3_tests[@]/#/--skip=}"
    join_background

    in_background checking_stages
    stage tests rust_tests
    stage manual-examples manual_examples
    join_background
}

process_stages() {
    stage simulated process_tests 0 simulated "$@"
    stage real-processes process_tests 0 real "$@"
}

# These tests mostly wait for brokers, so the lints run beside them.
extra_stages() {
    local name names=("$@")
    [ $# != 0 ] || names=(object-storage clients kafka sqs guides console examples)
    in_background lint_stages 19
    for name in "${names[@]}"; do
        case $name in
        object-storage) stage "$name" process_tests 0 real "${s3_tests[@]}" ;;
        kafka) stage "$name" scripts/kafka-compatibility.sh differential ;;
        guides) stage "$name" scripts/guides.sh 'django or outbox or table' ;;
        *) stage "$name" "scripts/$name.sh" ;;
        esac
    done
    join_background
}

case $mode in
rust | lint | process) ;;
extra | all) check_prerequisites ;;
*)
    printf 'usage: %s [extra|all|lint|process]\n' "$0" >&2
    exit 2
    ;;
esac

[ "$mode" = process ] || stage format cargo fmt --all --check
case $mode in
rust) build && rust_stages ;;
extra) build && extra_stages "${@:2}" ;;
all) build && rust_stages && extra_stages ;;
lint) lint_stages 0 ;;
process) build && process_stages "${@:2}" ;;
esac

printf '\n%s s in all\n' "$SECONDS"
for outcome in skipped failed; do
    [ ! -e "$work/$outcome" ] || printf '%s: %s\n' "$outcome" "$(paste -s -d ' ' "$work/$outcome")"
done
if [ "$mode" != lint ]; then
    awk '/^test result:/ { passed += $4; failed += $6 } END { printf "%d passed, %d failed\n", passed, failed }' "$work"/*.log
fi
[ ! -e "$work/failed" ] && { [ -z "${CI:-}" ] || [ ! -e "$work/skipped" ]; }
