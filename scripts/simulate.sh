#!/usr/bin/env bash
# Builds and runs the simulation of whole brokers. tests/README.md describes the variables that `make simulate` passes.
#
#   simulate.sh             one SEED or PLAN, a search of SEEDS or MINUTES, or else the fixed sample
#   simulate.sh coverage    the same, and then the lines of the broker that were reached
set -euo pipefail

cd "$(dirname "$0")/.."
target=${CARGO_TARGET_DIR:-$PWD/target}

modes=${SEED:+x}${PLAN:+x}
[ -z "${SEEDS:-}${MINUTES:-}${FIRST:-}" ] || modes+=x
if [ ${#modes} -gt 1 ] || [[ -n ${FIRST:-} && -z ${SEEDS:-}${MINUTES:-} ]]; then
    printf 'simulate: choose one of SEED, PLAN, and a search with SEEDS or MINUTES\n' >&2
    exit 2
fi

if [ -n "${SEED:-}" ]; then
    arguments=(seed "$SEED")
elif [ -n "${PLAN:-}" ]; then
    arguments=(plan "$PLAN")
elif [ -n "$modes" ]; then
    arguments=(search ${SEEDS:+--seeds "$SEEDS"} ${FIRST:+--first "$FIRST"} ${MINUTES:+--minutes "$MINUTES"})
    arguments+=(${REPEAT_EVERY:+--repeat-every "$REPEAT_EVERY"} ${CONTAINING:+--containing "$CONTAINING"})
else
    arguments=(sample)
fi
[ -z "$modes" ] || arguments+=(${SHRINK_SECONDS:+--shrink-seconds "$SHRINK_SECONDS"})

if [ -n "${WEAKEN:-}" ] && ! grep -qF "Weakening::$WEAKEN," broker/src/config/weakened.rs; then
    printf 'simulate: broker/src/config/weakened.rs lists no rule %s\n' "$WEAKEN" >&2
    exit 2
fi
export PUBSUB_TEST_WEAKEN=${WEAKEN:-}

if [ "${1:-}" != coverage ]; then
    cargo build --profile simulation --features pubsub-broker/weakened --package=pubsub-{broker,discovery,cli,preload,tests} \
        --lib --bin=pubsub{,-broker,-discovery,-simulate}
    exec "$target/simulation/pubsub-simulate" "${arguments[@]}"
fi

# The format of the counters depends on the compiler's version of LLVM.
version=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
llvm=$HOME/.cache/pubsub/llvm-$version
[ -x "$llvm/bin/llvm-cov" ] || micromamba create --quiet -y -p "$llvm" -c conda-forge "llvm-tools=$version"

programs=$target/coverage
rm -rf "$programs"
mkdir -p "$programs"

# RUSTFLAGS would instrument, and so rebuild, every library. Relocated counters live in a mapped file, so they survive a kill.
cat >"$programs/instrument" <<'WRAPPER'
#!/bin/sh
case $CARGO_CRATE_NAME in
pubsub_broker | pubsub) set -- "$@" -Cinstrument-coverage -Cllvm-args=-runtime-counter-relocation ;;
esac
exec "$@"
WRAPPER
chmod +x "$programs/instrument"

# With a test among the targets, the libraries are those of `make test`. The changed setting keeps this broker apart from that one.
RUSTC_WRAPPER=$programs/instrument cargo build --workspace --lib --bins --test tidy --config profile.dev.package.pubsub-broker.codegen-units=15
mv "$target"/debug/pubsub{,-broker} "$programs"
cp "$target"/debug/{pubsub-discovery,pubsub-simulate,libpubsub_preload.so} "$programs"

outcome=0
LLVM_PROFILE_FILE=$programs/%m%c.profraw "$programs/pubsub-simulate" "${arguments[@]}" || outcome=$?

"$llvm/bin/llvm-profdata" merge -o "$programs/merged.profdata" "$programs"/*.profraw
"$llvm/bin/llvm-cov" export --format=lcov --instr-profile "$programs/merged.profdata" "$programs/pubsub-broker" \
    broker/src/{service,store,tasks,cluster}{,.rs} >"$programs/lcov.info"
printf '\nMissed lines by file; %s has every line:\n' "$programs/lcov.info"
awk -F : -v largest='sort -rn | sed 20q' '
    $1 == "SF" { file = $2; sub(/.*broker\/src\//, "", file) }
    $1 == "LF" { lines = $2; all += $2 }
    $1 == "LH" { reached += $2; printf "%6d of %4d  %s\n", lines - $2, lines, file | largest }
    END { close(largest); printf "%d of %d lines reached: %.1f %%\n", reached, all, 100 * reached / all }
' "$programs/lcov.info"
exit "$outcome"
