#!/usr/bin/env bash
# make bench NAME=MEASUREMENT [ARGS=…] [PUBSUB_PROGRAM=FILE]
#
#   rates            Publish and read rates (the default)
#   soak             Whether throughput, p99, memory and disk use stay level at 70 % of the top rate (MINUTES=30)
#   mirror           A mirror's lag and memory at 10 MB/s over a 50 ms round trip (ARGS="--brokers 3 --seconds 60")
#   dedup            What idempotency keys cost 64 publishers (ROUNDS=5, SECONDS_EACH=2)
#   storage-scale    Startup, memory, deletion, retention, sizing and migration with much data (ARGS=checks, GIGABYTES=n)
#   key-lookup       Whether a lookup among 5 million keys takes at most twice as long as among 50,000 (KEYS=n)
#   validation       Whether a topic with a schema keeps half of its throughput (ROUNDS=5, SECONDS_EACH=2, BASELINE_PROGRAM=FILE)
#   backlogs         How long a new job waits behind a million others, or beside failed ones (JOBS=n, ROUNDS=3)
#   pages            Histories, catching up and waiting readers, as in bench-fanout (ARGS="history away waiting", ROUNDS=3)
#   readers          What many waiting readers cost publishers (READERS=200, SECONDS_EACH=60)
#   idle             What idle queues, groups, topics, delayed records, grants and tenants cost (ARGS=queues)
#   idle-partitions  What idle partitions cost (PARTITIONS=30000, SECONDS_EACH=10)
#   catch-up         What a broker that catches up costs publishers (SECONDS_EACH=10)
#   sqs-rate         Whether the SQS API moves 0.7 times as many jobs as /publish and /take (ARGS="--rounds 21")
#   noisy-tenant     Whether a tenant at ten times its quota at most doubles another's publish p99 (ARGS="--rounds 5")
set -euo pipefail

cd "$(dirname "$0")/.."
# shellcheck source=../scripts/cluster.sh
source scripts/cluster.sh

name=${1:-rates}
case $name in
rates | dedup | readers) "bench/scripts/$name.sh" ;;
idle-partitions) bench/scripts/replication.sh idle ;;
pages) bench/pages/run.sh "${@:2}" ;;
backlogs) bench/jobs/run.sh backlogs ;;
catch-up) bench/scripts/replication.sh catch-up ;;
soak) bench/scripts/peers.sh --no-peers --soak-minutes "${MINUTES:-30}" "${@:2}" ;;
mirror | storage-scale | key-lookup | validation | idle)
    program=$(release_program)
    PUBSUB_PROGRAM=$program PYTHONDONTWRITEBYTECODE=1 "bench/scripts/$name.py" "${@:2}"
    ;;
noisy-tenant | sqs-rate)
    program=$(release_program)
    cargo run --release -p pubsub-tests --bin "pubsub-$name" -- --program "$program" "${@:2}"
    ;;
*) sed -n '2,/^set/s/^# \{0,1\}//p' bench/run.sh >&2 && exit 2 ;;
esac
