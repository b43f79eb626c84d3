#!/usr/bin/env bash
# The static programs for Linux, each in a folder that holds nothing else but devices: it joins a node of this machine, follows a
# track of it and publishes one to it. Then it must find a host name without the system's modules.
# Run as root, after `.ci/release`; that for ARM runs under qemu-user-static.
# Exits 77 if a program could not be tried.
#
#   tests/release/download.sh [folder with the programs]
set -euo pipefail
cd "$(dirname "$0")/../.."

source tests/kit/skip.sh
((EUID == 0)) || skip root
needs jq
files=$(realpath "${1:-target/download}")
work=$(mktemp -d)
pids=()
trap 'kill "${pids[@]}" 2>/dev/null || true; wait 2>/dev/null || true; rm -rf "$work"' EXIT
host="$files/banyan-linux-$(uname -m)"
common=(--mesh "download$$" --open --no-mdns --listen /ip4/127.0.0.1/tcp/0)
head -c 20000000 /dev/urandom >"$work/sent"

"$host" run "${common[@]}" --data-dir "$work/host" --socket "$work/host.sock" >"$work/host.log" 2>&1 &
pids+=($!)
ours=(--socket "$work/host.sock")
"$host" wait ready "${ours[@]}" --timeout 20s
address=$("$host" status "${ours[@]}" --format json | jq -r '.data.addresses[0]')
port=$(grep -oP '/tcp/\K\d+' <<<"$address")

joins() { # socket, log
    for ((tries = 0; tries < 200; tries++)); do [[ -S $1 ]] && break; sleep 0.1; done
    "$host" wait peers=1 --socket "$1" --timeout 20s || { cat "$2" >&2; exit 1; }
}

# Waits until a node follows a track: a program under emulation takes its time.
follows() {
    for ((tries = 0; tries < 200; tries++)); do
        "$host" tracks --socket "$1" --format json | jq -e --arg track "$2" '.data.tracks[] | select(.track == $track)' >/dev/null && return
        sleep 0.1
    done
    echo "nobody follows $2" >&2
    exit 1
}

code=0
for program in "$files"/banyan-linux-*; do
    kind=${program##*-} root=$work/$kind qemu=()
    mkdir -p "$root/dev"
    mknod "$root/dev/random" c 1 8
    mknod "$root/dev/urandom" c 1 9
    cp "$program" "$root/banyan"
    if [[ $kind != "$(uname -m)" ]]; then
        emulator=$(command -v "qemu-$kind-static") || { (skip "qemu-user-static, for $kind") || code=$?; continue; }
        cp "$emulator" "$root/qemu"
        qemu=(/qemu)
    fi
    run() { chroot "$root" "${qemu[@]}" /banyan "$@"; }
    # Not by the function: its shell would be what is ended, and not the node.
    chroot "$root" "${qemu[@]}" /banyan run "${common[@]}" --data-dir /data --socket /sock --bootstrap "$address" >"$work/$kind.log" 2>&1 &
    pids+=($!)
    joins "$root/sock" "$work/$kind.log"
    run subscribe --socket /sock "to/$kind" >"$work/got.$kind" &
    follower=$!
    follows "$root/sock" "to/$kind"
    "$host" publish "${ours[@]}" "to/$kind" --mode reliable <"$work/sent" 2>/dev/null
    timeout 120 tail --pid=$follower -f /dev/null
    "$host" subscribe "${ours[@]}" "from/$kind" >"$work/back.$kind" &
    follower=$!
    follows "$work/host.sock" "from/$kind"
    run publish --socket /sock "from/$kind" --mode reliable <"$work/sent" 2>/dev/null
    timeout 120 tail --pid=$follower -f /dev/null
    cmp "$work/sent" "$work/got.$kind"
    cmp "$work/sent" "$work/back.$kind"
    echo "$kind: 20 MB came and went, in a folder with $(find "$root" -maxdepth 1 -type f | wc -l) file(s)"

    mkdir "$root/etc"
    echo "hosts: absent" >"$root/etc/nsswitch.conf"
    echo "127.0.0.1 first" >"$root/etc/hosts"
    chroot "$root" "${qemu[@]}" /banyan run "${common[@]}" --data-dir /named --socket /named.sock --bootstrap "first:$port" >"$work/$kind.log" 2>&1 &
    pids+=($!)
    joins "$root/named.sock" "$work/$kind.log"
    echo "$kind: joined by a name in /etc/hosts"
done
exit $code
