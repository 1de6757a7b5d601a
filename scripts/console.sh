#!/usr/bin/env bash
# Checks the console's types, and tests it in a real browser against real brokers. The browser is Chromium from the PATH, or the one
# that CHROMIUM names; as root it is installed where apt can. Packages come from wherever npm is configured to get them.
# To test a change to the console without a build, set PUBSUB_PROGRAM to an existing program, and CONSOLE_FROM_DISK=1.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
cache=${PUBSUB_CLIENTS_CACHE:-$HOME/.cache/pubsub/clients}
place=$cache/$(printf '%s' "$root" | cksum | cut -d ' ' -f 1)/console
target=${CARGO_TARGET_DIR:-$root/target}
log=$(mktemp)
trap 'rm -f "$log"' EXIT

# scripts/test.sh reports this exit code as a skipped stage.
missing() {
    printf 'console: %s\n' "$1" >&2
    exit 77
}

find_browser() {
    command -v "${CHROMIUM:-chromium}" || command -v chromium-browser || command -v google-chrome
}

if ! command -v npm >/dev/null; then
    missing 'npm is not there: install Node (https://nodejs.org/en/download)'
fi
if ! find_browser >/dev/null && [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; then
    printf 'console: installing chromium\n'
    export DEBIAN_FRONTEND=noninteractive
    { apt-get update -qq && apt-get install -y --no-install-recommends chromium; } >"$log" 2>&1 || tail -n 5 "$log" >&2
fi
CHROMIUM=$(find_browser) || missing 'Chromium is not there: install it, or name it in CHROMIUM'
export CHROMIUM

mkdir -p "$place"
printf '{"private": true, "type": "module"}\n' >"$place/package.json"
npm install --silent --no-audit --no-fund --no-package-lock --prefix "$place" playwright-core@1.66.1 typescript@7.1.2 \
    @platformatic/kafka@2.20.0 oidc-provider@9.17.0 @types/oidc-provider@9.16.1 @types/node@26.6.13
"$place/node_modules/.bin/tsc" -p "$root/console"

export PUBSUB_ROOT=$root
if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --quiet -p pubsub-cli
    export PUBSUB_PROGRAM=$target/debug/pubsub
fi
rm -rf "$place/tests"
cp -r "$root/console/tests" "$place/tests"
"$place/node_modules/.bin/tsc" -p "$place/tests"
outcome=0
(cd "$place" && node --test --test-concurrency=1 tests/*.test.js) 2>&1 | tee "$log" || outcome=1
count() {
    grep -oE "(#|ℹ) $1 [0-9]+" "$log" | grep -oE '[0-9]+' || echo 0
}
printf 'test result: console. %s passed; %s failed\n' "$(count pass)" "$(count fail)"
exit "$outcome"
