#!/usr/bin/env bash
# A file goes along a chain of hosts with slow links. One relay is killed, and another loses its cable: all others must hold
# every byte, and the publisher must report the two.
#
#   tests/netns/chain.sh [path to banyan] [options of publish, such as --integrity signed]
#
# HOSTS (12) sets the size.
# Needs root, iproute2 and jq. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
count=${HOSTS:-12}
declare -A subscriber

ask() { inside "$1" "$banyan" "${@:2}" --format json 2>/dev/null; }
all_wait() { [[ $(ask 1 tracks | jq '.data.tracks[0].members') == $((count - 1)) ]]; }
has() { (($(stat -c %s "$work/$1.bin") >= $2 * 1024 * 1024)); }
# The hosts at each depth, from the publisher down.
levels() { ask 1 tree file | jq -c '[.data.nodes | group_by(.depth)[] | map(.label[1:])]'; }
is_chain() { [[ $(levels | jq length) -ge $1 ]]; }

for ((host = 1; host <= count; host++)); do
    add_host "$host"
    limit_link "$host" 10mbit
    inside "$host" "$banyan" run --label "h$host" >"$work/run$host.log" 2>&1 &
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
wait_for 30 "a chain of all hosts" is_chain "$count"
inside 1 "$banyan" tree file
read -r killed unplugged last < <(levels | jq -r 'flatten | "\(.[2]) \(.[length / 2 | floor]) \(last)"')
say "killing the relay h$killed"
kill_host "$killed"
unset "subscriber[$killed]"

wait_for 60 "12 MiB" has "$last" 12
say "pulling the cable of the relay h$unplugged"
ip link set "port$unplugged" nomaster
unset "subscriber[$unplugged]"

for host in "${!subscriber[@]}"; do
    wait_for 120 "host $host to have the file" has "$host" 30
    wait_for_exit 120 "subscriber $host" "${subscriber[$host]}"
    cmp "$work/sent.bin" "$work/$host.bin" || fail "subscriber $host has not what was sent"
done
wait_for 120 "publishing to end" has_ended "$publisher"
wait "$publisher" && code=0 || code=$?
((code == 9)) || fail "publishing ended with $code, although two subscribers lack a part"
grep -q "$((count - 3)) of $((count - 1)) receivers have confirmed all" "$work/publish.log" || fail "the survivors are miscounted"
say "${#subscriber[@]} survivors hold the whole file"
