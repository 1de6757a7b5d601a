#!/usr/bin/env bash
# make bench-jobs [ARGS="rates patterns backlogs"]: measures work queues through the client libraries, beside BullMQ and NATS.
# See docs/reference/performance.md. It measures a release build, or the program that PUBSUB_PROGRAM names.
# PUBSUB_RELEASED_PROGRAM adds a build of the last release, with that release's clients. ROUNDS is 3 by default.
set -euo pipefail

root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=../../scripts/cluster.sh
source "$root/scripts/cluster.sh"
export JOBS_CACHE=$HOME/.cache/pubsub/peers/jobs
python=$JOBS_CACHE/venv/bin/python

install_peers() {
    command -v redis-server >/dev/null || {
        echo 'bench-jobs: redis-server is missing, which BullMQ needs: apt-get install redis-server' >&2
        exit 1
    }
    NATS_PROGRAM=$("$root/bench/scripts/nats.sh")
    export NATS_PROGRAM
    npm install --silent --no-audit --no-fund --no-package-lock --prefix "$JOBS_CACHE" \
        bullmq@6.9.0 ioredis@5 @nats-io/transport-node@3.5.0 @nats-io/jetstream@3.4.0
    if [ -n "${PUBSUB_RELEASED_PROGRAM:-}" ]; then
        git -C "$root" archive "$(sed -n 's/^last_release=//p' "$root/scripts/released.sh")" clients | tar -x -C "$JOBS_CACHE"
    fi
}

# An environment whose creation was interrupted has no pip.
"$python" -m pip --version >/dev/null 2>&1 || "${PYTHON:-python3}" -m venv --clear "$JOBS_CACHE/venv"
"$python" -m pip install --quiet --disable-pip-version-check httpx==0.29.0
PUBSUB_PROGRAM=$(release_program)
export PUBSUB_PROGRAM PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$root/bench/scripts:$root/clients/python/src

[ $# -gt 0 ] || set -- rates patterns backlogs
outcome=0
for name in "$@"; do
    [ "$name" != rates ] || install_peers
    "$python" "$root/bench/jobs/$name.py" || outcome=1
done
exit "$outcome"
