#!/usr/bin/env bash
# Prints the path of the `pubsub` program of the last release. It is built from git history the first time, and then cached.
# An argument names the commit of an earlier release. PUBSUB_RELEASED_PROGRAM names an existing program instead.
set -euo pipefail

# Version 0.5.0.
last_release=a92b83d7c4efd1580b790f12b4255b733aa2ae16
commit=${1:-$last_release}
root=$(cd "$(dirname "$0")/.." && pwd)
cache=${PUBSUB_RELEASED_CACHE:-$HOME/.cache/pubsub/released}
program=$cache/$commit/pubsub

fail() {
    printf 'released: %s\n' "$*" >&2
    exit 1
}

if [ -n "${PUBSUB_RELEASED_PROGRAM:-}" ]; then
    [ -f "$PUBSUB_RELEASED_PROGRAM" ] && [ -x "$PUBSUB_RELEASED_PROGRAM" ] ||
        fail "PUBSUB_RELEASED_PROGRAM is $PUBSUB_RELEASED_PROGRAM, which is not an executable file"
    printf '%s/%s\n' "$(cd "$(dirname "$PUBSUB_RELEASED_PROGRAM")" && pwd)" "$(basename "$PUBSUB_RELEASED_PROGRAM")"
    exit 0
fi

if [ ! -x "$program" ]; then
    git -C "$root" cat-file -e "$commit^{commit}" 2>/dev/null ||
        fail "commit $commit is not in this checkout: run 'git fetch --unshallow', or set PUBSUB_RELEASED_PROGRAM"
    printf 'released: building commit %.7s, once for this machine\n' "$commit" >&2
    mkdir -p "$cache/$commit"
    work=$(mktemp -d "$cache/build.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    # With the time of the commit, Cargo could take the files for unchanged since the build of another release.
    git -C "$root" archive "$commit" | tar -x -m -C "$work"
    # Intermediate files go to the usual directory, so that releases share compiled dependencies; the program goes elsewhere.
    # Cargo keeps the crates of a workspace apart by their wrapper, so one that does nothing protects those of every checkout.
    shared=${CARGO_BUILD_BUILD_DIR:-${CARGO_TARGET_DIR:-$root/target}}
    CARGO_BUILD_BUILD_DIR=$shared CARGO_TARGET_DIR=$work/target RUSTC_WORKSPACE_WRAPPER=$(command -v env) \
        cargo build --manifest-path "$work/Cargo.toml" --quiet --locked -p pubsub-cli >&2
    # A copy, since Cargo's file is a link into the shared directory; renamed, so that an interrupted run caches nothing.
    cp "$work/target/debug/pubsub" "$work/pubsub"
    mv "$work/pubsub" "$program"
fi
printf '%s\n' "$program"
