#!/usr/bin/env bash
# Eight hosts on links of 10 Mbit/s, and no setting. Each measures its link. A second track fills the publisher's uplink, both get their part, and the
# commands say so. Of a third one that no link carries, the publisher is told what would fit.
#
#   tests/netns/uplinks.sh [path to banyan]
#
# Needs root, iproute2 and jq. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
hosts=(1 2 3 4 5 6 7 8)

# on HOST ARGUMENTS…
on() { inside "$1" "$banyan" "${@:2}"; }
# says PATTERN HOST ARGUMENTS…
says() { [[ $(on "${@:2}") =~ $1 ]]; }
# next_of HOST TRACK: the id of the object that comes next there.
next_of() { on "$1" tracks --format json | jq --arg track "$2" '.data.tracks[] | select(.track == $track).here.ring_next'; }
# begin TRACK: host 1 publishes 3 Mbit/s, and all others follow.
begin() {
    for host in "${hosts[@]:1}"; do on "$host" subscribe "$1" >/dev/null 2>"$work/$1$host.log" & done
    on 1 bench publish "$1" --mode live --size 15000 --rate 25 --seconds 600 >"$work/$1.log" 2>&1 &
}
# keeps_up TRACK: after 250 objects, nobody lacks more than the last 25.
keeps_up() {
    local host newest
    for host in "${hosts[@]:1}"; do
        newest=$(next_of 1 "$1")
        ((newest > 250 && $(next_of "$host" "$1") + 25 >= newest)) || return 1
    done
}
# Up to 40 Mbit/s, for two minutes at least.
flood() { for _ in {1..1200}; do head -c 500000 /dev/zero && sleep 0.1; done; }

for host in "${hosts[@]}"; do
    add_host "$host"
    limit_link "$host" 10mbit
    on "$host" run --label "h$host" >"$work/run$host.log" 2>&1 &
done
for host in "${hosts[@]}"; do
    on "$host" wait peers=7 --timeout 60 >/dev/null || fail "host $host does not know the others"
done

for host in "${hosts[@]}"; do
    wait_for 60 "host $host to measure its link" says "uplink +[89]\.[0-9] Mbit/s .measured while idle.*downlink +[89]\.[0-9] Mbit/s" "$host" status
done

begin first
wait_for 60 "everybody to keep up" keeps_up first

begin second
wait_for 60 "everybody to keep up with the second track" keeps_up second
wait_for 60 "everybody to keep up with the first one again" keeps_up first
# Not sooner: a single track begins with two children, and fits.
load='(first|second) +[0-9.]+ Mbit/s +[1-4] +[1-4] +h[2-8]'
wait_for 60 "status to name uplink, need and moves" says "uplink +[0-9.]+ Mbit/s .measured while idle.*$load" 1 status
wait_for 60 "tree to name uplink and need" says "uplink [0-9.]+ Mbit/s.*first +[0-9.]+ Mbit/s" 1 tree first
on 1 tree first
on 1 status

on 3 subscribe third >/dev/null 2>&1 &
flood | on 2 publish third --mode live 2>"$work/third.log" &
wait_for 90 "the publisher to be told what fits" grep -E 'third: .* to every subscriber; it could deliver [0-9.]+ [kM]bit/s' "$work/third.log"
