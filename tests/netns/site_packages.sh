#!/usr/bin/env bash
# Two named sites with a trunk between them. One package is fetched by everybody, and one is pushed to everybody: each must
# cross the trunk about once, and the metrics must count that.
#
#   tests/netns/site_packages.sh [path to banyan]
#
# HOSTS (8) and MB (40) set the size. With NAMED=0 the nodes have to learn their sites.
# Needs root, iproute2, curl and jq. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq curl
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
count=${HOSTS:-8}
bytes=$((${MB:-40} * 1000000))
at() { BANYAN_SOCKET=$work/$1.sock inside "$1" "$banyan" "${@:2}"; }
offers() { at "$1" library show "$2" >/dev/null 2>&1; }
crossed() { ip -j -s link show trunk | jq '.[0].stats64 | .rx.bytes + .tx.bytes'; }
counted() {
    for ((host = 1; host <= count; host++)); do curl -s --unix-socket "$work/$host.sock" http://node/metrics; done |
        awk '/^banyan_site_egress_bytes_total\{kind="packages"/ { sum += $2 } END { printf "%d\n", sum }'
}
has_counted() { (($(counted) >= $1)); }
get_everywhere() {
    local jobs=() job
    for ((host = 2; host <= count; host++)); do
        at "$host" library get "$1" &
        jobs+=($!)
    done
    for job in "${jobs[@]}"; do wait "$job" || return 1; done
}
# once PACKAGE COMMAND…: runs the command, after which every host must have the package.
once() {
    local before start=$SECONDS percent
    before=$(crossed)
    "${@:2}" >"$work/$1.log" 2>&1 || fail "$1 has not reached everybody"
    percent=$((($(crossed) - before) * 100 / bytes))
    say "$1: $percent % of its size have crossed the trunk, in $((SECONDS - start)) s"
    for ((host = 2; host <= count; host++)); do cmp "$work/lib1/$1/data" "$work/lib$host/$1/data" || fail "h$host lacks $1"; done
    # Nodes that ignore sites send more than two copies. `e2e sites` has the tight bound.
    ((percent <= 160)) || fail "$1 has crossed the trunk too often"
}

add_bridge annex
ip link add trunk type veth peer name trunk-end
ip link set trunk master switch up
ip link set trunk-end master annex up
for end in trunk trunk-end; do tc qdisc add dev "$end" root tbf rate 50mbit burst 64kb latency 30ms; done
for package in fetched pushed; do
    mkdir -p "$work/lib1/$package"
    echo version=1 >"$work/lib1/$package/version.ini"
    head -c "$bytes" /dev/urandom >"$work/lib1/$package/data"
done
for ((host = 1; host <= count; host++)); do
    if ((host % 2)); then site=switch; else site=annex; fi
    add_host "$host" "$site"
    mkdir -p "$work/lib$host"
    ((${NAMED:-1})) || site=
    BANYAN_SITE=$site at "$host" run --label "h$host" --library "$work/lib$host" --library-accept all >"$work/run$host.log" 2>&1 &
done
for ((host = 2; host <= count; host++)); do
    at "$host" wait "peers=$((count - 1))" --timeout 60 >/dev/null || fail "host $host does not know the others"
    wait_for 30 "the catalog" offers "$host" pushed
done

once pushed at 1 library push pushed
once fetched get_everywhere fetched
wait_for 10 "the metrics" has_counted $((bytes * 3 / 2))
(($(counted) <= $(crossed))) || fail "the metrics count bytes that have stayed in their site"
