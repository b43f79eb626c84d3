#!/usr/bin/env bash
# Parallel connections: a transfer along three hosts, first where each TCP flow is limited, as in a cloud, and then on slow links.
# It must add connections in the first case and close them afterwards, keep one in the second, and say what has limited it.
#
#   tests/netns/flows.sh [path to banyan]
#
# MBIT (5) is the rate of a flow and of a slow link, and MB (60) the size of the first transfer.
# Needs root and iproute2. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
mbit=${MBIT:-5} bytes=$((${MB:-60} * 1000000))
at() { BANYAN_SOCKET=$work/$1.sock inside "$1" "$banyan" "${@:2}"; }

# Gives each flow that a host sends a class of its own, by eight bits of the port that its peer has dialled from.
# What goes to a listening port is not limited: all acknowledgements and probes would share one class.
limit_flows() {
    local class
    {
        echo "qdisc replace dev eth0 root handle 1: htb"
        for ((class = 1; class <= 256; class++)); do
            printf 'class add dev eth0 parent 1: classid 1:%x htb rate %dmbit quantum 65536\n' "$class" "$mbit"
            printf 'filter add dev eth0 parent 1: protocol ip prio 1 u32 match ip dport %d 0x81fe flowid 1:%x\n' $((0x8000 + 2 * class - 2)) "$class"
        done
    } | tc -n "h$1" -batch -
}

# The number of connections on which the sender has data that is not acknowledged yet, apart from short messages.
busy_connections() { ip netns exec h1 ss -Htn state established | awk '$2 > 4000' | wc -l; }

# send NAME BYTES: sends a new file. Sets $copies to its time over that of one flow in percent, and $usual to the median of
# the busy connections.
send() {
    local begun sender host
    head -c "$2" /dev/urandom >"$work/$1"
    begun=$(date +%s%3N)
    at 1 send "$work/$1" >"$work/send.log" 2>&1 &
    sender=$!
    while kill -0 "$sender" 2>/dev/null; do busy_connections; sleep 0.1; done | sort -n >"$work/counts"
    wait "$sender" || fail "$1 has not arrived"
    copies=$((($(date +%s%3N) - begun) * mbit * 12500 / $2))
    usual=$(sed -n "$((($(wc -l <"$work/counts") + 1) / 2))p" "$work/counts")
    for host in 2 3; do cmp "$work/$1" "$work/lib$host/$1/$1" || fail "the copy of host $host differs"; done
    say "$1: $copies % of the time of one flow, usually on $usual connections; $(grep '^sent' "$work/send.log")"
    grep -Eq 'limited by the network from h[123] to h[23]$' "$work/send.log" || fail "the network is not named as the limit"
}

for host in 1 2 3; do
    add_host "$host"
    mkdir "$work/lib$host"
    at "$host" run --label "h$host" --library "$work/lib$host" --library-accept all >"$work/run$host.log" 2>&1 &
    limit_flows "$host"
done
at 1 wait peers=2 --timeout 60 || fail "the sender does not know the others"

send limited-flows "$bytes"
# The time includes that in which the number grows, for each hop.
((copies <= 40)) || fail "the connections do not add up"
# Each of the two peers keeps its link, and a data connection in each direction.
deadline=$((SECONDS + 60))
until (($(ip netns exec h1 ss -Htn state established | wc -l) <= 6)); do
    ((SECONDS < deadline)) || fail "idle connections stay open"
    sleep 0.5
done

for host in 1 2 3; do limit_link "$host" "${mbit}mbit"; done
send slow-links $((bytes / 4))
# With so few pieces, the time varies between 105 and 135 %.
((usual <= 1 && copies <= 150)) || fail "a slow link has not kept one connection"
say passed
