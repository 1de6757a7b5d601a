#!/usr/bin/env bash
# Starts a cluster of three brokers on ports of its own, built for release, and measures how fast records go in and come out.
# SECONDS_EACH (3), ROUNDS (3) and BYTES (100 each) may be set. Every row prints one line of JSON a round: compare medians, and
# compare programs only when they were measured in turns in the same minutes. Every acknowledged record is synced by all replicas.
set -euo pipefail
# shellcheck source=../../scripts/cluster.sh
source "$(dirname "$0")/../../scripts/cluster.sh"

each=${SECONDS_EACH:-3}
rounds=${ROUNDS:-3}
bytes=${BYTES:-100}
pubsub=$(release_program)

trap stop_cluster EXIT
start_cluster "$pubsub" --topic ""
await "$pubsub" topic create rf3 --rf 3
await "$pubsub" topic create rf1 --rf 1

row() {
    local name=$1
    shift
    printf '%-34s %s\n' "$name" "$("$pubsub" bench "$@" --brokers "${broker_urls[1]}" --bytes "$bytes" --seconds "$each")"
}

printf 'records of %s bytes, 3 brokers, %s processors, %s s a row\n' "$bytes" "$(nproc)" "$each"
resident idle
for round in $(seq "$rounds"); do
    printf 'round %s\n' "$round"
    for topic in rf3 rf1; do
        row "publish $topic, 1 client" publish --topic "$topic" --clients 1
        row "publish $topic, 64 clients" publish --topic "$topic" --clients 64
        row "publish $topic, HTTP/2, 4 x 64" publish --topic "$topic" --clients 4 --streams 64
        row "bulk $topic, 4 clients x 1000" bulk --topic "$topic" --clients 4
    done
    row "take rf3, 64 workers x 1" take --topic rf3 --clients 64 --records 1
    row "take rf3, 64 workers x 100" take --topic rf3 --clients 64 --records 100
    row "read rf3, 8 clients x 1000" poll --topic rf3 --clients 8
done
resident loaded
