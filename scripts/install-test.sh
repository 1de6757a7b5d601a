#!/usr/bin/env bash
# Installs the program and both clients outside the checkout, from the files of `make dist` and from this repository's git URL.
# Each installation then publishes a record and reads it back. The git URL installs the last commit, not uncommitted changes.
# DIST names a folder that `make dist` has filled; without it, the files are built first.
# INSTALL_PROFILE (release) is the Cargo profile of `cargo install`; `dev` builds much faster.
set -euo pipefail
# shellcheck source=cluster.sh
source "$(dirname "$0")/cluster.sh"

root=$(cd "$(dirname "$0")/.." && pwd)
repository=file://$root
commit=$(git -C "$root" rev-parse HEAD)
python=${PYTHON:-python3}
work=$(mktemp -d)
trap 'stop_cluster; rm -rf "$work"' EXIT

fail() {
    printf 'install-test: %s\n' "$*" >&2
    exit 1
}

# round_trip NAME COMMAND...: the command gets a new topic and a value, publishes the value, and prints what it reads.
round_trip() {
    local name=$1 printed
    shift
    "$program" topic create "$name" >/dev/null
    printed=$("$@" "$name" "hello from $name")
    [ "$printed" = "hello from $name" ] || fail "$name read '$printed'"
    printf 'install-test: %-20s published and read a record (%d s)\n' "$name" "$SECONDS"
}

with_program() {
    timeout 60 "$program" publish "$1" "$2" --quiet &&
        timeout 60 "$program" subscribe "$1" --from earliest --max 1 --quiet
}

# python_client NAME REQUIREMENT
python_client() {
    "$python" -m venv "$work/$1"
    "$work/$1/bin/pip" install --quiet --disable-pip-version-check "$2"
    round_trip "$1" timeout 60 "$work/$1/bin/python" -I -c '
import os, sys
from pubsub_client import Client

topic, value = sys.argv[1:]
with Client(os.environ["PUBSUB_BROKERS"]) as client:
    client.producer(topic).publish(value)
    with client.consumer(topic, group="readers") as consumer:
        print(next(iter(consumer)).value)'
}

# javascript_client NAME PACKAGE
javascript_client() {
    mkdir "$work/$1"
    printf '{"private": true}\n' >"$work/$1/package.json"
    (cd "$work/$1" && npm install --loglevel error --no-audit --no-fund "$2" >/dev/null)
    cat >"$work/$1/main.mjs" <<'JS'
import { Client } from 'pubsub-client';

const [topic, value] = process.argv.slice(2);
const client = new Client(process.env.PUBSUB_BROKERS);
await client.producer(topic).publish(value);
for await (const record of client.consumer(topic, { group: 'readers' })) {
  console.log(record.value);
  break;
}
JS
    round_trip "$1" timeout 60 node "$work/$1/main.mjs"
}

if [ -z "${DIST:-}" ]; then
    DIST=$work/dist "$root/scripts/dist.sh"
fi
dist=$(cd "${DIST:-$work/dist}" && pwd)
(cd "$dist" && sha256sum --check --quiet SHA256SUMS)
cd "$work"

mkdir archive
tar -xzf "$dist"/pubsub-*-linux-gnu.tar.gz -C archive --strip-components 1
program=$work/archive/pubsub
start_cluster "$program" --brokers 1 --topic ""
round_trip program-archive with_program
python_client python-wheel "$dist"/*.whl
python_client python-git "git+$repository@$commit#subdirectory=clients/python"
javascript_client javascript-package "$dist"/pubsub-client-*.tgz
javascript_client javascript-git "git+$repository#$commit"
stop_cluster

cargo install --quiet --locked --git "$repository" --rev "$commit" --profile "${INSTALL_PROFILE:-release}" --root "$work/cargo" pubsub-cli
program=$work/cargo/bin/pubsub
start_cluster "$program" --brokers 1 --topic ""
round_trip program-git with_program
