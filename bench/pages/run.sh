#!/usr/bin/env bash
# Measures what web pages do. Arguments select some of `history`, `away` and `waiting`. See docs/reference/performance.md.
# It measures a release build, or the program that PUBSUB_PROGRAM names. ROUNDS is 3 by default.
set -euo pipefail

root=$(cd "$(dirname "$0")/../.." && pwd)
# shellcheck source=../../scripts/cluster.sh
source "$root/scripts/cluster.sh"
PUBSUB_PROGRAM=$(release_program)
export PUBSUB_PROGRAM PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=$root/bench/scripts
ulimit -n "$(ulimit -Hn)"

[ $# -gt 0 ] || set -- history away waiting
outcome=0
for name in "$@"; do
    "${PYTHON:-python3}" "$root/bench/pages/$name.py" || outcome=1
done
exit "$outcome"
