#!/usr/bin/env bash
# Prints the path of the NATS server that the benchmarks compare with. It is built the first time.
set -euo pipefail

version=v2.15.2
peers=$HOME/.cache/pubsub/peers
program=$peers/nats-server-$version

if [ ! -x "$program" ]; then
    printf 'building nats-server %s, once for this machine\n' "$version" >&2
    PATH=$("$(dirname "$0")/../../scripts/go.sh"):$PATH
    GOBIN=$peers go install "github.com/nats-io/nats-server/v2@$version"
    mv "$peers/nats-server" "$program"
fi
printf '%s\n' "$program"
