#!/usr/bin/env bash
# Asks a throw-away cluster of three real brokers whatever its own API description allows and forbids, and holds every answer to
# that description. EXAMPLES (50) requests an operation, SEED (1) and TIMEOUT (600 s in all) may be set.
# Packages come from wherever pip is configured to get them, and are kept outside of the checkout.
set -euo pipefail
# shellcheck source=cluster.sh
source "$(dirname "$0")/cluster.sh"

root=$(cd "$(dirname "$0")/.." && pwd)
venv=${PUBSUB_CLIENTS_CACHE:-$HOME/.cache/pubsub/clients}/fuzz
python=${PYTHON:-python3}
target=${CARGO_TARGET_DIR:-$root/target}
pubsub=${PUBSUB_PROGRAM:-}
if [ -z "$pubsub" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --quiet -p pubsub-cli
    pubsub=$target/debug/pubsub
fi
# One that was interrupted has no pip.
"$venv/bin/python" -m pip --version >/dev/null 2>&1 || "$python" -m venv --clear "$venv"
[ -x "$venv/bin/schemathesis" ] || "$venv/bin/pip" install --quiet --disable-pip-version-check 'schemathesis>=4.32,<5'

trap stop_cluster EXIT
start_cluster "$pubsub" --topic fuzz --no-restart

outcome=0
cd "$cluster_directory"
PYTHONDONTWRITEBYTECODE=1 SCHEMATHESIS_HOOKS=$root/tests/fuzz/hooks.py timeout "${TIMEOUT:-600}" \
    "$venv/bin/schemathesis" run "${broker_urls[1]}/v1/openapi.json" \
    --checks status_code_conformance,content_type_conformance,response_headers_conformance,response_schema_conformance,no_fault \
    --phases fuzzing --max-examples "${EXAMPLES:-50}" --seed "${SEED:-1}" --exclude-path '/topics/{topic}/stream' \
    --request-timeout 70 --generation-database none --continue-on-failure --no-color || outcome=$?
# A handler that panics is answered for, so that only the log tells where.
if grep -rh 'panicked at' "$cluster_directory/data/log"; then
    outcome=1
fi
kill -0 "$cluster" 2>/dev/null || {
    printf 'fuzz: the cluster ended\n' >&2
    outcome=1
}
exit "$outcome"
