# shellcheck shell=bash
# Keeps the packages that tests install outside of the checkout.

cache=${PUBSUB_CLIENTS_CACHE:-$HOME/.cache/pubsub/clients}
# shellcheck disable=SC2034
maven_plugin=org.apache.maven.plugins:maven-dependency-plugin:3.11.0

# installed INSTALLER [INPUT...]
# Prints a directory that an installer has filled. The name depends on the installer's input, so that each input is installed once
# and several checkouts can share the cache.
installed() {
    local installer=$1 directory
    directory=$cache/installed/$1-$({ declare -f "$installer" && cat "${@:2}" </dev/null; } | cksum | cut -d ' ' -f 1)
    if [ ! -e "$directory/complete" ]; then
        rm -rf "$directory"
        mkdir -p "$directory"
        "$installer" "$directory" >&2 || { printf 'could not install %s\n' "$installer" >&2 && return 1; }
        touch "$directory/complete"
    fi
    printf '%s\n' "$directory"
}
