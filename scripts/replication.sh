#!/usr/bin/env bash
# Measures what replication costs a cluster of three brokers. Needs Linux and curl.
#   idle       the CPU time of each broker with PARTITIONS (30000) idle partitions, and the publish latency beside them
#   catch-up   the publish latency before and while a broker catches up with SECONDS_EACH seconds of bulk publishes
# PUBSUB_PROGRAM names an existing program; otherwise a release build is made. SECONDS_EACH (10) is the length of each
# measurement. The cluster listens on ports from PORT_BASE (28200) to PORT_BASE + 40.
set -euo pipefail

each=${SECONDS_EACH:-10}
port=${PORT_BASE:-28200}
root=$(cd "$(dirname "$0")/.." && pwd)
if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --release -p pubsub-cli
    PUBSUB_PROGRAM=${CARGO_TARGET_DIR:-$root/target}/release/pubsub
fi
pubsub=$PUBSUB_PROGRAM
export PUBSUB_BROKERS=http://127.0.0.1:$((port + 1))

directory=$(mktemp -d)
cluster=
paused=
finish() {
    [ -z "$paused" ] || kill -CONT "$paused"
    [ -z "$cluster" ] || { kill "$cluster" 2>/dev/null && wait "$cluster" || true; }
    rm -rf "$directory"
}
trap finish EXIT

# Repeats a command until it succeeds, for at most five minutes.
await() {
    local deadline=$((SECONDS + 300))
    until "$@" >"$directory/last" 2>&1; do
        if [ "$SECONDS" -ge "$deadline" ] || ! kill -0 "$cluster" 2>/dev/null; then
            tail -n 20 "$directory/log" "$directory/last" >&2
            exit 1
        fi
        sleep 0.1
    done
}

pid_of() {
    local pid
    for pid in $(pgrep -P "$cluster"); do
        if grep -qzx "BROKER_ID=$1" "/proc/$pid/environ"; then echo "$pid"; fi
    done
}

cpu_ticks() {
    awk '{ print $14 + $15 }' "/proc/$(pid_of "$1")/stat"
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
            "/proc/$(pid_of "$id")/status"
    done
    publish "publish, $partitions partitions" "$each"
}

# Pauses broker 3 while a backlog is published.
fall_behind() {
    paused=$(pid_of 3)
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

"$pubsub" local --data "$directory/data" --port-base "$port" --election-port-base $((port + 10)) \
    --kafka-port-base $((port + 20)) --discovery-port $((port + 40)) --topic "" >"$directory/log" 2>&1 &
cluster=$!
await "$pubsub" topic create live --rf 3 --owner-id 1
await in_sync live 3
"$measure"
