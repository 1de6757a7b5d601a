#!/usr/bin/env bash
# Runs a command with the delays of network disks and of a cluster that spans zones: see docs/reference/performance.md.
# The command gets its own network namespace, in which only loopback exists. The namespace and its firewall rule disappear with
# the command's last process.
set -euo pipefail

root=$(cd "$(dirname "$0")/../.." && pwd)
injector=${CARGO_TARGET_DIR:-$root/target}/delay-injector
PATH=$PATH:/usr/sbin:/sbin

fail() {
    printf 'cloud-profile: %s\n' "$*" >&2
    exit 1
}

require() {
    command -v "$1" >/dev/null || fail "$1 is missing: install it, e.g. apt-get install $2"
}

build_injector() {
    mkdir -p "$(dirname "$injector")"
    # The rename leaves an injector that is running untouched.
    cc -O2 -Wall -Wextra -o "$injector.$$" "$root"/bench/cloud/*.c ||
        fail "cannot compile the delay injector, which needs the headers of Linux 5.19 or newer, e.g. apt-get install linux-libc-dev"
    mv "$injector.$$" "$injector"
}

# Packets are held on arrival. On departure they would still count against the sender's socket, so TCP would take the delay for a
# full network card, and would hold back further data.
# Some kernels support only one of the two back ends of iptables.
queue_all_packets() {
    local program errors=
    for program in iptables iptables-legacy; do
        if errors+=$("$program" --append INPUT --in-interface lo --jump NFQUEUE 2>&1)$'\n'; then return; fi
    done
    fail "cannot add an NFQUEUE rule, for which the kernel needs CONFIG_NETFILTER_XT_TARGET_NFQUEUE:"$'\n'"$errors"
}

check() {
    [ "$(uname -s)" = Linux ] || fail "the cloud profile needs Linux"
    [ "$(id -u)" = 0 ] || fail "the cloud profile needs root, to create a network namespace and to delay its packets"
    require cc gcc
    require ip iproute2
    require iptables iptables
    require unshare util-linux
    unshare --net true || fail "cannot create a network namespace: a container needs CAP_SYS_ADMIN and CAP_NET_ADMIN"
}

if [ "${1:-}" = --check ]; then
    check
    exit
fi
[ $# -ge 3 ] || fail "usage: $0 SYNC_MS ROUND_TRIP_MS COMMAND..., or $0 --check"
check
if [ ! -x "$injector" ] || [ -n "$(find "$root/bench/cloud" -type f -newer "$injector")" ]; then
    build_injector
fi

# The rule is added only by the shell that `unshare` starts, so it can never reach the machine's own network.
exec unshare --net bash -euc "$(declare -f fail queue_all_packets)"'
    ip link set lo up
    queue_all_packets
    exec "$@"' cloud-profile "$injector" "$@"
