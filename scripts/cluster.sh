# shellcheck shell=bash
# Sourced by scripts that need a temporary cluster on free ports. They call stop_cluster when they exit.

cluster=
cluster_directory=

# Prints the path of the program to measure: PUBSUB_PROGRAM, or a new release build.
release_program() {
    local root
    root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
    [ -n "${PUBSUB_PROGRAM:-}" ] || cargo build --manifest-path "$root/Cargo.toml" --release -p pubsub-cli || return
    printf '%s\n' "${PUBSUB_PROGRAM:-${CARGO_TARGET_DIR:-$root/target}/release/pubsub}"
}

# start_cluster PROGRAM [OPTION...]   runs `pubsub local` with these options, and waits until its brokers are ready
# Exports PUBSUB_BROKERS. Sets `cluster` to the process id, and the arrays `broker_urls` and `broker_pids`, indexed by broker id.
start_cluster() {
    local addresses url pid id=0
    cluster_directory=$(mktemp -d)
    mkfifo "$cluster_directory/addresses"
    "$1" local --free-ports --output json --data "$cluster_directory/data" "${@:2}" \
        >"$cluster_directory/addresses" 2>"$cluster_directory/log" &
    cluster=$!

    # `pubsub local` exits if its brokers do not become ready in time, so this does not wait forever.
    if ! read -r addresses <"$cluster_directory/addresses"; then
        cat "$cluster_directory/log" >&2
        return 1
    fi

    broker_urls=()
    broker_pids=()
    while read -r url pid; do
        id=$((id + 1))
        broker_urls[id]=$url
        broker_pids[id]=$pid
    done < <(paste <(json_values url <<<"$addresses") <(json_values pid <<<"$addresses"))
    PUBSUB_BROKERS=$(IFS=, && echo "${broker_urls[*]}")
    export PUBSUB_BROKERS
}

# Prints every value of a field, one per line.
json_values() {
    grep -oE "\"$1\":[^,}]+" | cut -d : -f 2- | tr -d '"'
}

stop_cluster() {
    [ -n "$cluster" ] || return 0
    kill "$cluster" 2>/dev/null || true
    wait "$cluster" || true
    cluster=
    rm -rf "$cluster_directory"
}

# Repeats a command until it succeeds, for at most five minutes.
await() {
    local deadline=$((SECONDS + 300))
    until "$@" >"$cluster_directory/last" 2>&1; do
        if [ "$SECONDS" -ge "$deadline" ] || ! kill -0 "$cluster" 2>/dev/null; then
            tail -n 20 "$cluster_directory/log" "$cluster_directory/last" >&2
            exit 1
        fi
        sleep 0.1
    done
}

# Prints the resident memory of each broker, after a label.
resident() {
    ps -o rss= -p "$(IFS=, && echo "${broker_pids[*]}")" |
        awk -v label="$1" '{ printf "%s %.1f MiB resident, ", label, $1 / 1024 } END { print "" }'
}
