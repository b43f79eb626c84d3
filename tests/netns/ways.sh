#!/usr/bin/env bash
# Two laptops exchange a track and a package over Wi-Fi. Cables are plugged in, at first into a switch that forwards nothing.
# Once the switch works, both transfers must move to the cable and lose nothing.
#
#   tests/netns/ways.sh [path to banyan]
#
# Needs root, iproute2, curl and jq. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq curl
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
site() { inside "$1" curl -s --unix-socket "$work/$1.sock" http://node/v1/sites | jq -r .data.here; }
has_site() { [[ $(site "$1") == "$2" ]]; }
at() { BANYAN_SOCKET=$work/$1.sock inside "$1" "$banyan" "${@:2}"; }
sent() { inside 1 cat "/sys/class/net/$1/statistics/tx_bytes"; }
has_sent() { (($(sent "$1") >= $2 * 1000000)); }
has_copy() { cmp -s "$work/lib1/$1/data" "$work/lib2/$1/data"; }
offers() { at 2 library show "$1" >/dev/null 2>&1; }

for package in small:1 large:40; do
    mkdir -p "$work/lib1/${package%:*}" "$work/lib2"
    echo version=1 >"$work/lib1/${package%:*}/version.ini"
    head -c "${package#*:}M" /dev/urandom >"$work/lib1/${package%:*}/data"
done
head -c 40M /dev/urandom >"$work/sent.bin"
add_bridge air
for host in 1 2; do
    ip netns add "h$host"
    ip link add "radio$host" type veth peer name wlan0 netns "h$host"
    ip link set "radio$host" master air up
    ip -n "h$host" address add "10.77.0.$host/24" dev wlan0
    ip -n "h$host" link set lo up
    ip -n "h$host" link set wlan0 up
    ip -n "h$host" route add default dev wlan0 metric 600
    tc -n "h$host" qdisc add dev wlan0 root tbf rate 8mbit burst 32kb latency 50ms
    at "$host" run --library "$work/lib$host" >"$work/run$host.log" 2>&1 &
done
wait_for 30 "the catalog" offers large
has_site 2 null || fail "a wireless subnet counts as a site"

at 2 subscribe file >"$work/got.bin" 2>"$work/subscribe.log" &
subscriber=$!
at 1 publish file --mode reliable --receivers 1 <"$work/sent.bin" >"$work/publish.log" 2>&1 &
at 2 library get large >"$work/get.log" 2>&1 &
download=$!
wait_for 30 "the first megabytes" has_sent wlan0 3

say "plugging cables into a dead switch"
for host in 1 2; do
    ip link add "port$host" up type veth peer name eth0 netns "h$host"
    ip -n "h$host" link set eth0 up
    ip -n "h$host" address add "10.78.0.$host/24" dev eth0
    ip -n "h$host" route add default dev eth0 metric 100
done
wait_for 30 "the subnet of the cable to be the site" has_site 2 10.78.0.0/24
at 1 subscribe back --timeout 30 >"$work/back.txt" 2>"$work/back.log" &
echo hello | at 2 publish back --mode reliable --receivers 1 >>"$work/back.log" 2>&1 || fail "a new track does not fall back to Wi-Fi"

say "the switch works"
for host in 1 2; do ip link set "port$host" master switch; done
wait_for_exit 120 "the subscriber" "$subscriber"
wait_for_exit 120 "the download" "$download"
cmp "$work/sent.bin" "$work/got.bin" || fail "the track has changed"
has_copy large || fail "the package has changed"
say "$(sent wlan0) bytes over Wi-Fi, $(sent eth0) over the cable"
# Either transfer alone has 42 MB.
has_sent eth0 50 || fail "the track or the download has stayed on Wi-Fi"
before=$(sent wlan0)
at 2 library get small >>"$work/get.log" 2>&1
has_copy small && (($(sent wlan0) - before < 500000)) || fail "a new download has not taken the cable"
