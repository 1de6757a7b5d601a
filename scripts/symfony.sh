#!/usr/bin/env bash
# symfony.sh   unpacks Symfony Messenger and its SQS transport, once, and prints their directory
# The packages are those of Debian 13 on every release of Debian: the SDK in Debian 12 predates the JSON protocol of SQS.
set -euo pipefail

# shellcheck source=installed.sh
source "$(dirname "$0")/installed.sh"

# Prints the address of the Debian mirror that this system uses.
debian_mirror() {
    # shellcheck disable=SC1091
    source /etc/os-release
    [ "$ID" = debian ] || { printf 'symfony: this test takes its packages from Debian, but this is %s\n' "$ID" >&2 && return 1; }
    # shellcheck disable=SC2016
    apt-get indextargets --no-release-info --format '$(REPO_URI)' "Release: $VERSION_CODENAME" 'Component: main' | sed -n 1p
}

# Uses package lists of its own, so it needs no root and leaves the system's packages alone.
symfony_packages() (
    mirror=$(debian_mirror) && mkdir -p "$1/apt/lists/partial" && cd "$1/apt" || exit
    printf 'deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] %s trixie main\n' "$mirror" >sources.list
    apt=(apt-get -qq -o "Dir::Etc::SourceList=$PWD/sources.list" -o Dir::Etc::SourceParts=/dev/null
        -o "Dir::State::Lists=$PWD/lists" -o "Dir::Cache=$PWD" -o "APT::Sandbox::User=$(id -un)")

    "${apt[@]}" update && "${apt[@]}" download php-async-aws-{core,sqs} php-psr-{cache,clock,container,event-dispatcher,log} \
        php-symfony-{amazon-sqs-messenger,clock,event-dispatcher,http-client,messenger} \
        php-symfony-{deprecation,event-dispatcher,http-client,service}-contracts || exit
    for package in *.deb; do
        dpkg-deb --extract "$package" "$1" || exit
    done

    # Some autoloaders name the directory in which Debian would install them.
    find "$1/usr/share/php" -name autoload.php -exec sed -i "s|'/usr/share/php/|'$1/usr/share/php/|" {} + && rm -r "$1/apt"
)

directory=$(installed symfony_packages)
printf '%s\n' "$directory/usr/share/php"
