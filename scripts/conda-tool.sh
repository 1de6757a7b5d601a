#!/usr/bin/env bash
# conda-tool.sh PROGRAM PACKAGE VERSION VARIABLE [PATH]   prints the path of a program that tests need
# The first call installs the package from conda-forge. If the environment variable is set, it names a program to use instead.
# PATH is where the package puts it, by default bin/PROGRAM.
set -euo pipefail

program=$1 package=$2 version=$3 variable=$4
place=${PUBSUB_TOOLS_CACHE:-$HOME/.cache/pubsub/tools}/$program-$version

if [ -n "${!variable:-}" ]; then
    printf '%s\n' "${!variable}"
    exit 0
fi
mkdir -p "$(dirname "$place")"
# Several tests ask at once.
exec 9>"$place.lock"
flock 9
if [ ! -e "$place/installed" ]; then
    if ! command -v micromamba >/dev/null; then
        printf 'these tests need %s %s. Install micromamba, or set %s to such a program\n' "$program" "$version" "$variable" >&2
        exit 1
    fi
    rm -rf "$place"
    micromamba create --quiet --yes --prefix "$place" --override-channels --channel conda-forge "$package=$version" >&2
    touch "$place/installed"
fi
printf '%s\n' "$place/${5:-bin/$program}"
