#!/usr/bin/env bash
# Measures what many waiting readers cost: publishes to a topic of three replicas at first alone, then beside READERS (200)
# streams of server-sent events and as many long polls on one broker. SECONDS_EACH (60) may be set. Prints a line of JSON for
# each, the resident memory of each broker, and how many records the reader with the fewest got.
set -euo pipefail
# shellcheck source=../../scripts/cluster.sh
source "$(dirname "$0")/../../scripts/cluster.sh"

each=${SECONDS_EACH:-60}
readers=${READERS:-200}
pubsub=$(release_program)

trap stop_cluster EXIT
start_cluster "$pubsub" --topic readers

# One publisher, one record at a time: how long each waits is what readers may worsen.
publish() {
    printf '%-40s %s\n' "$1" "$("$pubsub" bench publish --topic readers --clients 1 --seconds "$2")"
}

follow() {
    "$pubsub" bench "$1" --topic readers --clients "$readers" --seconds $((each + 4)) --spread >"$cluster_directory/$1" &
}

printf '%s streams and %s long polls on one broker, %s processors, %s s each\n' "$readers" "$readers" "$(nproc)" "$each"
resident idle
publish "publish, nobody reads" "$each"
resident "after publishing,"
follow stream
streams=$!
follow wait
polls=$!
publish "publish, all read" "$each"
resident "with readers,"
wait "$streams" "$polls"
printf '%-40s %s\n' "streams" "$(cat "$cluster_directory/stream")" "long polls" "$(cat "$cluster_directory/wait")"
