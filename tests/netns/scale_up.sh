#!/usr/bin/env bash
# A standing transfer whose sender is gone, and new nodes that all boot at once. They must have it in little more than the time
# of one copy. Then many small standing transfers: they must reach all nodes, and must not add to an idle node's traffic.
#
#   tests/netns/scale_up.sh [path to banyan]
#
# NEW (10) is the number of new nodes, HOLDERS (1) that of the nodes which have the files, MB (125) their size, MBIT (50) the
# speed of the links, and TRANSFERS (1000) the number of small transfers.
# Needs root, iproute2 and jq. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
holders=${HOLDERS:-1} transfers=${TRANSFERS:-1000} mbit=${MBIT:-50}
last=$((1 + holders + ${NEW:-10}))
bytes=$((${MB:-125} * 1000000))
at() { BANYAN_SOCKET=$work/$1.sock inside "$1" "$banyan" "${@:2}"; }
now_ms() { date +%s%3N; }
received() { ip -j -s link show "port$1" | jq '.[0].stats64.tx.bytes'; }
gpu() { at "$1" run --label "gpu$1" --tag role=gpu --library "$work/lib$1" --library-accept all "${@:2}" >"$work/run$1.log" 2>&1 & }
admin() {
    at 1 run --label admin >>"$work/run1.log" 2>&1 &
    at 1 wait "peers=$1" --timeout 60 || fail "the sender does not know the others"
}
all_have() { at 2 transfers --format json | jq -e "[.data.transfers[] | select(.have == $((last - 1)))] | length == $1" >/dev/null; }
# The bytes a second that the last host receives, once its streams have been closed as idle.
idle() {
    local before
    sleep 20
    before=$(received "$last")
    sleep 30
    echo $((($(received "$last") - before) / 30))
}

mkdir "$work/model" "$work/small"
for shard in 1 2 3 4; do head -c $((bytes / 4)) /dev/urandom >"$work/model/shard$shard"; done
for ((host = 1; host <= last; host++)); do
    add_host "$host"
    mkdir "$work/lib$host"
done
for ((host = 2; host <= 1 + holders; host++)); do gpu "$host"; done
admin "$holders"
at 1 send "$work/model" --to tag:role=gpu --standing >"$work/send.log" 2>&1 || fail "the model has not arrived"
kill_host 1
for ((host = 1; host <= last; host++)); do limit_link "$host" "${mbit}mbit"; done

# TCP and IP leave 95.6 % of a link for data.
copy_ms=$((bytes * 8 / mbit / 956))
start=$(now_ms) waits=()
for ((host = 2 + holders; host <= last; host++)); do
    gpu "$host"
    at "$host" wait transfer=model --timeout 300 &
    waits+=($!)
done
sleep $((copy_ms / 2000))
at 2 transfers model
for waiting in "${waits[@]}"; do wait "$waiting" || fail "a node lacks the model"; done
percent=$((($(now_ms) - start) * 100 / copy_ms))
most=0
for ((host = 2 + holders; host <= last; host++)); do
    diff -r "$work/model" "$work/lib$host/model" || fail "host $host has other files"
    (($(received "$host") < most)) || most=$(received "$host")
done
say "from their start, the new nodes took $percent % of the time of one copy; none received more than $((most * 100 / bytes)) % of the size"
((percent <= 150)) || fail "that is too slow"

((transfers > 0)) || exit 0
for ((host = 1; host <= last; host++)); do limit_link "$host" 1gbit; done
# A link probe can come at any time, and would count as idle traffic.
at "$last" leave >/dev/null
wait_for 30 "the last node to stop" is_stopped "$last"
gpu "$last" --no-probes
at "$last" wait "peers=$((last - 2))" --timeout 60 || fail "the last node has not returned"
before=$(idle)
admin $((last - 1))
for ((number = 1; number <= transfers; number++)); do echo "$number" >"$work/small/$number"; done
# All others fetch them by themselves.
at 1 send "$work"/small/* --into small --to gpu2,tag:late --standing >"$work/send.log" 2>&1 || fail "they have not arrived"
kill_host 1
start=$SECONDS
for ((host = 3; host <= last; host++)); do at "$host" tags set late=yes >/dev/null; done
wait_for 900 "all transfers at all nodes" all_have $((transfers + 1))
say "all nodes have $transfers more transfers after $((SECONDS - start)) s"
after=$(idle)
say "an idle node receives $before bytes a second with one standing transfer, and $after with $((transfers + 1))"
((after <= before * 3 / 2)) || fail "standing transfers cost an idle node traffic"
