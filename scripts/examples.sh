#!/usr/bin/env bash
# Tests examples/orders, examples/sidecar, examples/recurring and `pubsub work --post` against real brokers, and
# compares the brokers' validation with other validators.
# `scripts/examples.sh run` instead runs the order pipeline for a person to watch.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
mode=${1:-test}
python=${PYTHON:-python3}
place=${PUBSUB_EXAMPLES_CACHE:-$HOME/.cache/pubsub/examples}
python_packages=(httpx opentelemetry-sdk)
javascript_packages=(@opentelemetry/api@1.9.1 @opentelemetry/sdk-trace-node@2.12.2)

fail() {
    printf 'examples: %s\n' "$*" >&2
    exit 1
}

case $mode in
run) profile=quick built=quick build=(-p pubsub-cli) ;;
test)
    profile=dev built=debug build=(--workspace --bins)
    python_packages+=(cloudevents standardwebhooks confluent-kafka jsonschema mypy pytest pytest-timeout pyyaml trustme)
    javascript_packages+=(ajv@8.21.0 typescript@7.1.2 @types/node@26.6.13)
    ;;
*) fail "unknown argument $mode: the only one is 'run'" ;;
esac
command -v npm >/dev/null || fail 'npm is missing: install Node (https://nodejs.org/en/download)'
"$python" -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 15))' 2>/dev/null ||
    fail "$python is missing, is older than 3.15, or has no venv: install Python (https://www.python.org/downloads)"
if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --profile "$profile" "${build[@]}"
    export PUBSUB_PROGRAM=${CARGO_TARGET_DIR:-$root/target}/$built/pubsub
fi

install_python() {
    "$place/venv/bin/python" -m pip --version >/dev/null 2>&1 || "$python" -m venv --clear "$place/venv"
    "$place/venv/bin/pip" install --quiet --disable-pip-version-check --no-compile \
        --constraint "$root/tests/constraints.txt" "${python_packages[@]}"
}

mkdir -p "$place"
install_python &
npm install --silent --no-audit --no-fund --no-package-lock --prefix "$place" "${javascript_packages[@]}"
wait $!

# Node looks for packages in a script's parent directories, so the example and this checkout's client are copied below them.
work=$(mktemp -d "$place/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/bin" "$work/node_modules/pubsub-client"
cp -r "$root/examples/orders" "$work"
cp -r "$root/clients/javascript/src" "$work/node_modules/pubsub-client"
# The client's sources run as they are. scripts/clients.sh tests the package that is compiled from them.
echo '{"type": "module", "exports": "./src/index.js"}' >"$work/node_modules/pubsub-client/package.json"
ln -s "$PUBSUB_PROGRAM" "$work/bin/pubsub"
export PATH=$work/bin:$place/venv/bin:$PATH PYTHONPATH=$root/clients/python/src PYTHONPYCACHEPREFIX=$place/pycache
# Otherwise each of the many Python processes would compile all its imports.
unset PYTHONDONTWRITEBYTECODE

if [ "$mode" = run ]; then
    "$work/orders/run.sh"
    exit
fi

check_types() {
    MYPYPATH=$PYTHONPATH mypy --strict --cache-dir "$place/mypy" --follow-imports silent "$root"/examples/orders/*.py \
        "$root"/bench/scripts/{brokers,validation}.py "$root"/bench/{jobs,pages}/*.py &&
        (cd "$work" && "$place/node_modules/.bin/tsc" --noEmit --strict --allowJs --checkJs --skipLibCheck \
            --maxNodeModuleJsDepth 5 --module nodenext --target es2026 --types node orders/*.mjs "$root/bench/jobs/load.mjs")
}

run_tests() {
    PUBSUB_ORDERS=$work/orders NODE_PATH=$place/node_modules PYTHONPATH=$PYTHONPATH:$root/clients/python/tests \
        pytest -q -p no:cacheprovider --timeout 300 --basetemp "$work/$1.tmp" "$root/tests/applications/$1.py"
}

# The tests mostly wait, so they run side by side.
jobs=()
for name in test_orders test_push test_recurring test_schemas; do
    run_tests "$name" >"$work/$name.log" 2>&1 &
    jobs+=($!)
done
outcome=0
check_types || outcome=1
for job in "${jobs[@]}"; do
    wait "$job" || outcome=1
done
cat "$work"/*.log
tail -q -n 1 "$work"/*.log | awk '
    { for (i = 2; i <= NF; i++) if ($i ~ /^passed/) passed += $(i - 1); else if ($i ~ /^(failed|error)/) failed += $(i - 1) }
    END { printf "test result: examples. %d passed; %d failed\n", passed, failed }'
exit "$outcome"
