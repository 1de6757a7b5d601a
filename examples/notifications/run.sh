#!/usr/bin/env bash
# Runs the notification application on a temporary cluster, until Ctrl-C. `make example NAME=notifications` builds the program and starts it.
set -euo pipefail

here=$(cd "$(dirname "$0")" && pwd)
pubsub=${PUBSUB_PROGRAM:-pubsub}
base=${PORT_BASE:-18080}
directory=$(mktemp -d)
export PORT=$((base + 11))
export PUBSUB_BROKERS=http://127.0.0.1:$((base + 1)),http://127.0.0.1:$((base + 2)),http://127.0.0.1:$((base + 3))
started=()

stop() {
    local pid
    for pid in "${started[@]}"; do
        kill "$pid" 2>/dev/null || continue
        wait "$pid" || true
    done
    rm -rf "$directory"
}
trap stop EXIT

# The page has another origin than the brokers, so they must allow it.
: >"$directory/cluster.log"
PUBSUB_AUTH=on PUBSUB_CORS_ORIGINS=http://127.0.0.1:$PORT "$pubsub" local --topic '' --data "$directory/data" --port-base "$base" \
    --election-port-base $((base + 3)) --kafka-port-base $((base + 6)) --discovery-port $((base + 10)) >"$directory/cluster.log" 2>&1 &
started+=($!)

# The program exits if its brokers do not become ready in time.
until grep -q 'All brokers are ready' "$directory/cluster.log"; do
    kill -0 "${started[0]}" 2>/dev/null || { cat "$directory/cluster.log" >&2; exit 1; }
    sleep 0.3
done
grep -E 'PID|^ *broker-[0-9] ' "$directory/cluster.log" || true

# An administrator creates the topic, and lets the backend publish to it and read it.
PUBSUB_TOKEN=$("$pubsub" token --data "$directory/data")
export PUBSUB_TOKEN
credential=$("$pubsub" token new)
backend_token=$(awk '$1 == "token" { print $2 }' <<<"$credential")
hash=$(awk '$1 == "sha256" { print $2 }' <<<"$credential")
"$pubsub" topic create notifications --partitions 3 --index-keys
"$pubsub" grant set backend --token-sha256 "$hash" --topic notifications --allow publish,read

PUBSUB_TOKEN=$backend_token node "$here/server.mjs" &
started+=($!)
wait $!
