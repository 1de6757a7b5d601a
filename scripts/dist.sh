#!/usr/bin/env bash
# Puts what a release publishes into one folder: the static program, the image, the chart, the Python and the JavaScript client, a
# list of all that is compiled in (CycloneDX), and checksums.
# DIST names the folder ($CARGO_TARGET_DIR/artifacts); what an earlier run left there is replaced.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
target=${CARGO_TARGET_DIR:-$root/target}
# Cargo keeps the build scripts of the profile `dist` in $target/dist, and rebuilds everything if they are removed.
output=${DIST:-$target/artifacts}
version=$(sed -n '/^\[workspace.package\]/,/^\[/s/^version = "\(.*\)"/\1/p' "$root/Cargo.toml")
triple=$(uname -m)-unknown-linux-gnu
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

step() {
    printf 'dist: %s\n' "$1" >&2
    shift
    "$@" >"$work/log" 2>&1 || {
        tail -n 20 "$work/log" >&2
        printf 'dist: that failed, and %s is as it was\n' "$output" >&2
        exit 1
    }
}

program() {
    local name=pubsub-$version-$triple
    mkdir "$work/$name"
    # From the image, so that both have the same program whatever the profile.
    tar -xOf "$made/pubsub-$version-image.tar" ./layer.tar | tar -x --no-same-owner -C "$work/$name" ./pubsub ./LICENSE
    tar --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$work" -czf "$made/$name.tar.gz" "$name"
}

# The tool writes beside the manifests that it reads, so it reads a copy.
contents() {
    local tools=$HOME/.cache/pubsub/tools
    [ -x "$tools/bin/cargo-cyclonedx" ] || cargo install --quiet --locked --debug --root "$tools" cargo-cyclonedx
    mkdir "$work/source"
    (cd "$root" && git ls-files -z -- '*.toml' Cargo.lock '*.rs' | xargs -0 cp --parents -t "$work/source")
    "$tools/bin/cargo-cyclonedx" cyclonedx --manifest-path "$work/source/cli/Cargo.toml" --features operator --target "$triple" \
        --format json --override-filename contents
    mv "$work/source/cli/contents.json" "$made/pubsub-$version.cdx.json"
}

made=$work/made
mkdir "$made"
step "image and program" "$root/scripts/image.sh"
cp "$target/image/pubsub-$version.tar" "$made/pubsub-$version-image.tar"
step "archive of the program" program
step "chart" "$("$root/scripts/helm.sh")" package "$root/charts/pubsub" --destination "$made"
step "Python client" "${PYTHON:-python3}" -m pip wheel --no-deps --wheel-dir "$made" "$root/clients/python"
step "JavaScript client" npm pack "$root/clients/javascript" --pack-destination "$made"
step "list of contents" contents
(cd "$made" && sha256sum -- * >SHA256SUMS)
rm -rf "$output"
mkdir -p "$(dirname "$output")"
mv "$made" "$output"
ls -l "$output" | awk 'NR > 1 { printf "%9.1f MB  %s\n", $5 / 1e6, $9 }'
printf 'in %s\n' "$output"
