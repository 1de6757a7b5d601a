#!/usr/bin/env bash
# Compares this checkout with NATS JetStream and Kafka on this machine, which are fetched the first time: see docs/reference/performance.md.
# It measures what the container image holds, or the program that PUBSUB_PROGRAM names. All arguments go to the load generator, e.g.
# `--rounds 5 --only batches`, or `--before PROGRAM` to compare with another build too. With `--no-peers`, NATS and Kafka are neither
# installed nor started.
set -euo pipefail

nats=v2.15.2
kafka=4.1.0
root=$(cd "$(dirname "$0")/.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
peers=$HOME/.cache/pubsub/peers

say() {
    printf 'bench-peers: %s\n' "$*" >&2
}

install_peers() {
    if [ ! -x "$peers/nats-server-$nats" ]; then
        say "building nats-server $nats, once for this machine"
        PATH=$("$root/scripts/go.sh"):$PATH
        GOBIN=$peers go install "github.com/nats-io/nats-server/v2@$nats"
        mv "$peers/nats-server" "$peers/nats-server-$nats"
    fi
    for program in java mvn; do
        command -v "$program" >/dev/null || {
            say "$program is missing, which Kafka needs: install Java 17 or newer and Maven, e.g. apt-get install default-jdk-headless maven"
            exit 1
        }
    done
    if [ ! -d "$peers/kafka-$kafka" ]; then
        say "fetching Kafka $kafka"
        rm -rf "$peers/kafka-new"
        mvn -q -B -f "$root/bench/peers/pom.xml" dependency:copy-dependencies -DoutputDirectory="$peers/kafka-new" -Dkafka="$kafka"
        mv "$peers/kafka-new" "$peers/kafka-$kafka"
    fi
}

with_peers=true
arguments=()
for argument in "$@"; do
    if [ "$argument" = --no-peers ]; then with_peers=false; else arguments+=("$argument"); fi
done
if "$with_peers"; then
    install_peers
    arguments+=(--nats "$peers/nats-server-$nats" --kafka "$peers/kafka-$kafka")
fi
program=${PUBSUB_PROGRAM:-$target/$(uname -m)-unknown-linux-gnu/dist/pubsub}
if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    say "building Pubsub as it is released: about ten minutes the first time"
    "$root/scripts/image.sh" >/dev/null
fi
cargo build --manifest-path "$root/Cargo.toml" --release -p pubsub-bench
exec "$target/release/pubsub-bench-peers" --pubsub "$program" "${arguments[@]}"
