#!/usr/bin/env bash
# Measures what replication costs a cluster of three brokers. Needs Linux and curl.
#   idle       the CPU time of each broker with PARTITIONS (30000) idle partitions, and the publish latency beside them
#   catch-up   the publish latency before and while a broker catches up with SECONDS_EACH seconds of bulk publishes
# PUBSUB_PROGRAM names an existing program; otherwise a release build is made. SECONDS_EACH (10) is the length of each
# measurement.
set -euo pipefail
# shellcheck source=../../scripts/cluster.sh
source "$(dirname "$0")/../../scripts/cluster.sh"

each=${SECONDS_EACH:-10}
pubsub=$(release_program)

paused=
finish() {
    [ -z "$paused" ] || kill -CONT "$paused"
    stop_cluster
}
trap finish EXIT

cpu_ticks() {
    awk '{ print $14 + $15 }' "/proc/${broker_pids[$1]}/stat"
}

# Succeeds if partition 0 of a topic has this many live in-sync replicas.
in_sync() {
    curl -fsS "$PUBSUB_BROKERS/metrics" | grep -x "pubsub_isr_size{topic=\"$1\",partition=\"0\"} $2" >/dev/null
}

publish() {
    printf '%-28s %s\n' "$1" "$("$pubsub" bench publish --topic live --clients 1 --seconds "$2")"
}

idle() {
    local partitions=${PARTITIONS:-30000} left id before=()
    publish "publish, alone" "$each"
    for ((left = partitions; left > 0; left -= 1000)); do
        await "$pubsub" topic create "idle-$left" --rf 3 --partitions $((left < 1000 ? left : 1000))
    done
    # The followers of the last topics are still opening their logs.
    sleep "$each"
    for id in 1 2 3; do before[id]=$(cpu_ticks "$id"); done
    sleep "$each"
    for id in 1 2 3; do
        awk -v id="$id" -v ticks=$(($(cpu_ticks "$id") - before[id])) -v all=$(($(getconf CLK_TCK) * each)) \
            '/^VmRSS/ { printf "broker %d: %.1f %% of a core, %.0f MiB\n", id, 100 * ticks / all, $2 / 1024 }' \
            "/proc/${broker_pids[id]}/status"
    done
    publish "publish, $partitions partitions" "$each"
}

# Pauses broker 3 while a backlog is published.
fall_behind() {
    paused=${broker_pids[3]}
    kill -STOP "$paused"
    await in_sync backlog 2
    printf '%-28s %s\n' backlog "$("$pubsub" bench bulk --topic backlog --clients 2 --bytes 1000 --seconds "$each")"
    kill -CONT "$paused"
    paused=
    await in_sync live 3
}

catch_up() {
    await "$pubsub" topic create backlog --rf 3 --owner-id 1
    publish "publish, before" "$each"
    fall_behind
    SECONDS=0
    until in_sync backlog 3; do publish "publish, during catch-up" 1; done
    echo "caught up in $SECONDS s beside a publisher"
    fall_behind
    SECONDS=0
    await in_sync backlog 3
    echo "caught up in $SECONDS s without publishers"
}

case ${1:-} in
idle) measure=idle ;;
catch-up) measure=catch_up ;;
*) echo "usage: $0 idle|catch-up" >&2 && exit 2 ;;
esac

start_cluster "$pubsub" --topic ""
PUBSUB_BROKERS=${broker_urls[1]}
await "$pubsub" topic create live --rf 3 --owner-id 1
await in_sync live 3
"$measure"
