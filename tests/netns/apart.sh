#!/usr/bin/env bash
# Tracks and topics pass between nodes that cannot dial each other: behind two NATs, and from a host that admits nothing.
#
#   tests/netns/apart.sh [path to banyan] [nodes around the closed host, default 10]
#
# Needs root, iproute2, jq and nftables. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq nft
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}") nodes=${2:-10}

start() {
    inside "$1" "$banyan" run --no-mdns --label "h$1" --data-dir "$work/h$1" --socket "$work/h$1.sock" "${@:2}" >"$work/run$1.log" 2>&1 &
    disown
    wait_for 60 "host $1 runs" ask "$1" wait ready --timeout 5 2>/dev/null
}
ask() { BANYAN_SOCKET=$work/h$1.sock "$banyan" "${@:2}"; }
has_peers() { ask "$1" wait "peers=$2" --timeout 60 >/dev/null || fail "host $1 has fewer than $2 peers"; }
says() { ask "$1" why "$2" 2>/dev/null | grep "$3" >/dev/null; }
clock() { while date +%s%N; do sleep 0.2; done; }

# pass FROM TO…: a track and a topic of the first host reach the others.
pass() {
    clock 2>/dev/null | ask "$1" publish "clock/$1" --framing lines --mode live 2>/dev/null &
    disown
    ask "$1" put "door/$1" open --retain >/dev/null
    for host in "${@:2}"; do
        ask "$host" subscribe "clock/$1" --framing lines >"$work/track$host" 2>/dev/null &
        disown
        ask "$host" listen "door/$1" >"$work/topic$host" 2>/dev/null &
        disown
    done
    for host in "${@:2}"; do
        wait_for 60 "the track reaches host $host" test -s "$work/track$host"
        wait_for 60 "the topic reaches host $host" grep -q open "$work/topic$host"
    done
}

say "two nodes behind NATs, with the same inner address"
add_host 1
for host in 2 3; do
    add_host "$host"
    ip netns add "h10$host"
    ip -n "h$host" link add inner up type veth peer name eth0 netns "h10$host"
    ip -n "h$host" address add 192.168.0.1/24 dev inner
    ip -n "h10$host" address add 192.168.0.2/24 dev eth0
    for link in lo eth0; do ip -n "h10$host" link set "$link" up; done
    ip -n "h10$host" route add default via 192.168.0.1
    inside "$host" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
    inside "$host" nft "table ip nat { chain out { type nat hook postrouting priority srcnat; oifname eth0 masquerade; }; }"
done
start 1
for host in 102 103; do start "$host" --bootstrap 10.78.0.1; done
has_peers 103 2
pass 102 103
says 103 h102 "through h1" || fail "why does not name the forwarder of the peer"
says 103 clock/102 "through h1" || fail "why does not name the forwarder of the parent"

say "a node behind a circuit is declared dead"
ip link set port2 down
wait_for 30 "its death" says 103 h102 '^state *dead'
for host in 102 103 1; do kill_host "$host"; done

say "a host that admits no connection, among $nodes nodes with two links each, which forward nothing"
hosts=$(seq 11 $((10 + nodes)))
for host in $hosts; do
    add_host "$host"
    start "$host" --bootstrap 10.78.0.11 --max-links 2 --relay never
done
add_host 4
inside 4 nft "table inet closed { chain in { type filter hook input priority 0; policy drop;
    iif lo accept; ct state established accept; }; }"
start 4 --bootstrap 10.78.0.11 --max-links 2
has_peers 4 "$nodes"
# shellcheck disable=SC2046 # one word for each host
pass 4 $(tail -n 4 <<<"$hosts")
say "all passed"
