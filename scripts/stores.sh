#!/usr/bin/env bash
# stores.sh azure|gcs   backs up to an emulator of Azure Blob Storage or Google Cloud Storage, and restores from it
# Azurite needs Node.js. fake-gcs-server is compiled with Go on first use, which takes minutes.
set -euo pipefail

root=$(cd "$(dirname "$0")/.." && pwd)
# shellcheck source=installed.sh
source "$root/scripts/installed.sh"

stores_python() {
    "${PYTHON:-python3}" -m venv "$1" &&
        "$1/bin/pip" install --quiet --disable-pip-version-check httpx==0.29.0 pytest==9.2.0 pytest-timeout==2.4.0
}

azurite() {
    npm install --silent --no-audit --no-fund --no-package-lock --ignore-scripts --prefix "$1" azurite@3.37.0
}

fake_gcs_server() {
    local go
    go=$("$root/scripts/go.sh")/go &&
        GOBIN=$1 CGO_ENABLED=0 GOMODCACHE=$cache/go GOFLAGS=-modcacherw "$go" install github.com/fsouza/fake-gcs-server@v1.56.1
}

store=${1:-}
case $store in
azure) STORE_EMULATOR=$(installed azurite)/node_modules/.bin/azurite-blob ;;
gcs) STORE_EMULATOR=$(installed fake_gcs_server)/fake-gcs-server ;;
*) printf 'stores: unknown argument %s: use azure or gcs\n' "$store" >&2 && exit 2 ;;
esac

if [ -z "${PUBSUB_PROGRAM:-}" ]; then
    cargo build --manifest-path "$root/Cargo.toml" --quiet --workspace --bins
    PUBSUB_PROGRAM=${CARGO_TARGET_DIR:-$root/target}/debug/pubsub
fi
PUBSUB_PROGRAM=$(realpath "$PUBSUB_PROGRAM")
python=$(installed stores_python)/bin/python

export PUBSUB_PROGRAM STORE_EMULATOR PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$root/clients/python/tests
"$python" -m pytest -q --tb=short -p no:cacheprovider --timeout 600 -k "$store" "$root/tests/stores"
