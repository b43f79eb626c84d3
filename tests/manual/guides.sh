#!/usr/bin/env bash
# Runs the commands of the guides on hosts in network namespaces, and compares their output with what the guides show.
#
#   tests/manual/guides.sh [path to banyan] [PAGE…]        default: all pages in docs/guides/
#
# guides.py says how a page is read. With SHOW=1 it prints the real output, and compares nothing.
# The guide to programs needs the Python package as node/python/check installs it.
# Needs root. Exits with 77 where it may not make namespaces.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
source "$here/../netns/hosts.sh"
needs python3 curl ffmpeg jq logrotate mosquitto_pub
isolate "$@"

for host in 1 2 3 4 5 6; do add_host $host; done
# The machines of a guide have names, and each has a /home and a /run/user of its own, which must not hide the program.
mkdir -p "$work/bin" /run/user
touch "$work/bin/banyan" "$work/hosts"
mount --bind "${1:-target/release/banyan}" "$work/bin/banyan"
mount --bind "$work/hosts" /etc/hosts
mkdir "$work/python"
for packages in "$here"/../../target/python/lib/python3*/site-packages; do
    [[ ! -d $packages ]] || mount --bind "$packages" "$work/python"
done
(($# > 1)) || set -- "" "$here"/../../docs/guides/*.md
PATH=$work/bin:$PATH python3 -B "$here/guides.py" "$work" "${@:2}"
