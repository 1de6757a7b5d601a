#!/usr/bin/env bash
# Measures what idempotency keys cost 64 single-record publishers: runs with and without keys alternate on one cluster of three
# brokers, and the result is the median ratio of their throughputs, for each number of partitions in PARTITIONS ("1 6").
# PUBSUB_PROGRAM names an existing program; otherwise a release build is made. ROUNDS (5) pairs of runs last SECONDS_EACH (2)
# each.
set -euo pipefail
# shellcheck source=../../scripts/cluster.sh
source "$(dirname "$0")/../../scripts/cluster.sh"

each=${SECONDS_EACH:-2}
rounds=${ROUNDS:-5}
pubsub=$(release_program)

# Prints the records per second of one run, and fails if any request failed.
rate() {
    local line
    line=$("$pubsub" bench publish --clients 64 --seconds "$each" "$@")
    if [[ $line != *'"failures":{}'* || ! $line =~ \"records_per_s\":([0-9]+) ]]; then
        echo "a run failed: $line" >&2
        return 1
    fi
    echo "${BASH_REMATCH[1]}"
}

trap stop_cluster EXIT
start_cluster "$pubsub" --topic ""
PUBSUB_BROKERS=${broker_urls[1]}

for partitions in ${PARTITIONS:-1 6}; do
    topic=dedup-$partitions
    # Keys expire as fast as they arrive, as they do in a cluster that has been running for longer than the window.
    await "$pubsub" topic create "$topic" --rf 3 --partitions "$partitions" --dedup-window "$((each * 500))ms"
    await "$pubsub" publish "$topic" first --idempotency-key first
    for round in $(seq "$rounds"); do
        if ((round % 2)); then
            plain=$(rate --topic "$topic")
            keyed=$(rate --topic "$topic" --idempotency-keys)
        else
            keyed=$(rate --topic "$topic" --idempotency-keys)
            plain=$(rate --topic "$topic")
        fi
        echo "$partitions partitions, round $round: $plain records/s without keys, $keyed with keys"
        awk -v keyed="$keyed" -v plain="$plain" 'BEGIN { print keyed / plain }' >>"$cluster_directory/$topic"
    done
    sort -n "$cluster_directory/$topic" | awk -v partitions="$partitions" '{ ratio[NR] = $1 } END {
        median = (ratio[int((NR + 1) / 2)] + ratio[int(NR / 2) + 1]) / 2
        printf "%d partitions: median ratio %.3f (from %.3f to %.3f)\n", partitions, median, ratio[1], ratio[NR] }'
done
