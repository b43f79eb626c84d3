#!/usr/bin/env bash
# A file goes as a striped track to hosts with slow links. A fork is killed, and a lender loses its cable: all others must hold
# every byte.
#
#   tests/netns/stripes.sh [path to banyan] [options of publish, such as --integrity signed]
#
# HOSTS (12) sets the size. The depth is limited so that the followers do not fit into a chain, even after the kill: a chain has
# no lender. With HOSTS=40 the default limit of 32 does that, and nothing is set.
# Needs root, iproute2 and jq. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
count=${HOSTS:-12}
settings=()
survivors=$((count - 2))
((survivors > 32)) || settings=(--max-depth $((survivors - 1)))
declare -A subscriber

ask() { inside "$1" "$banyan" "${@:2}" --format json 2>/dev/null; }
all_wait() { [[ $(ask 1 tracks | jq '.data.tracks[0].members') == $((count - 1)) ]]; }
has() { (($(stat -c %s "$work/$1.bin") >= $2 * 1024 * 1024)); }
# Sets `borrower`, `fork` and `lender`, which is not the publisher.
find_borrower() {
    for borrower in "${!subscriber[@]}"; do
        read -r fork lender < <(ask "$borrower" why file | jq -r '.data | "\(.parent.label) \(.lenders[-1].label)"' | tr -d h)
        [[ -z ${subscriber[$lender]:-} ]] || return 0
    done
    return 1
}
# It has one child, and sends more than it gets.
lends() { [[ $(ask "$1" tracks | jq '.data.tracks[0].here | (.children | length) == 1 and .sent_bytes > 1.1 * .bytes') == true ]]; }

for ((host = 1; host <= count; host++)); do
    add_host "$host"
    limit_link "$host" 10mbit
    inside "$host" "$banyan" run --label "h$host" "${settings[@]}" >"$work/run$host.log" 2>&1 &
done
for ((host = 2; host <= count; host++)); do
    inside "$host" "$banyan" wait "peers=$((count - 1))" --timeout 60 >/dev/null || fail "host $host does not know the others"
    inside "$host" "$banyan" subscribe file >"$work/$host.bin" 2>"$work/subscribe$host.log" &
    subscriber[$host]=$!
done
wait_for 30 "everybody to wait for the file" all_wait
head -c 30M /dev/urandom >"$work/sent.bin"
inside 1 "$banyan" publish file --mode reliable "${@:2}" <"$work/sent.bin" >"$work/publish.log" 2>&1 &
publisher=$!

wait_for 60 "the first 5 MiB" has 2 5
wait_for 30 "somebody to borrow" find_borrower
wait_for 30 "h$lender to lend" lends "$lender"
inside 1 "$banyan" tree file
say "killing the fork h$fork"
kill_host "$fork"
unset "subscriber[$fork]"

wait_for 60 "12 MiB" has "$borrower" 12
inside 1 "$banyan" tree file
wait_for 30 "somebody to borrow again" find_borrower
say "pulling the cable of the lender h$lender"
ip link set "port$lender" nomaster
unset "subscriber[$lender]"

for host in "${!subscriber[@]}"; do
    wait_for 120 "host $host to have the file" has "$host" 30
    wait_for_exit 120 "subscriber $host" "${subscriber[$host]}"
    cmp "$work/sent.bin" "$work/$host.bin" || fail "subscriber $host has not what was sent"
done
wait_for_exit 120 "publishing" "$publisher"
say "${#subscriber[@]} survivors hold the whole file"
