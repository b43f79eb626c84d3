#!/usr/bin/env bash
# Nodes meet where the network makes it hard: on a bare cable, with IPv6 alone, among hundreds of addresses, behind one name or load balancer, and behind port mappings.
#
#   tests/netns/meeting.sh [path to banyan] [nodes behind the name, default 6] [runs of that, default 1]
#
# Needs root, iproute2, jq and nftables. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq nft
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}") nodes=${2:-6} runs=${3:-1}

# start HOST FLAG…: a new node, which resolves names by the file hosts.HOST.
start() {
    rm -rf "$work/h$1"
    touch "$work/hosts.$1"
    # shellcheck disable=SC2016 # for the inner shell
    inside "$1" sh -c 'mount --bind "$0" /etc/hosts && exec "$@"' "$work/hosts.$1" \
        "$banyan" run --label "h$1" --data-dir "$work/h$1" --socket "$work/h$1.sock" "${@:2}" >"$work/run$1.log" 2>&1 &
    disown
}
ask() { "$banyan" "${@:2}" --socket "$work/h$1.sock"; }
has_peers() { ask "$1" wait "peers=$2" --timeout 60 >/dev/null || fail "host $1 has fewer than $2 peers"; }
reachable() { { ask "$1" doctor --format json 2>/dev/null || true; } | jq -r '.data.findings[] | select(.check == "reachable").level'; }

# become_one BOOTSTRAP: starts all of $hosts at the same moment, $runs times.
become_one() {
    for run in $(seq "$runs"); do
        begun=$(date +%s%3N)
        for host in $hosts; do start "$host" --no-mdns --bootstrap "$1"; done
        for host in $hosts; do has_peers "$host" $((nodes - 1)); done
        say "run $run: one mesh after $(($(date +%s%3N) - begun)) ms"
        for host in $hosts; do kill_host "$host"; done
        sleep 0.5
    done
}

say "two hosts with link-local addresses only"
for host in 1 2; do
    add_host "$host"
    ip -n "h$host" -4 address flush dev eth0
    start "$host"
done
has_peers 1 1
sockets=$(inside 1 ss -Huln 'sport = 5353')
[[ $sockets == *ff02::fb* && $sockets != *'[::]:5353'* ]] || fail "mDNS would take unicast packets: $sockets"
for host in 1 2; do remove_host "$host"; done

say "the settings of the container image, with IPv6 alone and 300 addresses on an interface that is down"
listen=$(grep -o 'BANYAN_LISTEN=[^ ]*' "$(dirname "$0")/../../docs/packaging/Containerfile")
for host in 1 2; do
    add_host "$host"
    ip -n "h$host" -4 address flush dev eth0
    ip -n "h$host" address add "fd78::$host/64" dev eth0 nodad
done
ip -n h2 link add name services type bridge
for nth in $(seq 300); do echo "address add fd43::$nth/128 dev services nodad"; done | ip -n h2 -batch -
for host in 1 2; do BANYAN_LISTEN=${listen#*=} start "$host" --no-mdns --bootstrap '[fd78::1]:4001'; done
has_peers 2 1
told() { ask 2 status --format json | jq -e '.data.addresses | length > 0 and all(contains("/fd78::2/"))' >/dev/null; }
wait_for 30 "only the address of the card is advertised" told
for host in 1 2; do remove_host "$host"; done

say "$nodes nodes behind one name, which each pair resolves to itself first"
hosts=$(seq 11 $((10 + nodes)))
for host in $hosts; do
    add_host "$host"
    for other in $((host - (host + 1) % 2)) $((host + host % 2)) $hosts; do echo "10.78.0.$other seeds"; done >"$work/hosts.$host"
done
become_one seeds

say "the same nodes behind the address of a load balancer"
targets=$(for host in $hosts; do printf '%d : 10.78.0.%d, ' $((host - 11)) "$host"; done)
for host in $hosts; do
    inside "$host" nft "table ip nat { chain out { type nat hook output priority -100;
        ip daddr 10.78.0.250 dnat to numgen random mod $nodes map { $targets }; }; }"
done
become_one 10.78.0.250
for host in $hosts; do remove_host "$host"; done

say "three containers with the same inner address; the mapping of the third changes the port"
for host in 1 2 3; do
    add_host "$host"
    ip netns add "h10$host"
    ip -n "h$host" link add inner type veth peer name eth0 netns "h10$host"
    ip -n "h$host" address add 172.17.0.1/16 dev inner
    ip -n "h$host" link set inner up
    ip -n "h10$host" address add 172.17.0.2/16 dev eth0
    for link in lo eth0; do ip -n "h10$host" link set "$link" up; done
    ip -n "h10$host" route add default via 172.17.0.1
    inside "$host" sh -c 'echo 1 >/proc/sys/net/ipv4/ip_forward'
    inside "$host" nft -f - <<NFT
table ip nat {
    chain in { type nat hook prerouting priority dstnat; iifname eth0 tcp dport $((host == 3 ? 5000 : 22692)) dnat to 172.17.0.2:22692; }
    chain out { type nat hook postrouting priority srcnat; oifname eth0 masquerade; }
}
NFT
done
start 101 --no-mdns
start 102 --no-mdns --bootstrap 10.78.0.1
start 103 --no-mdns --bootstrap 10.78.0.1
has_peers 103 2
advertises() { ask "$1" status --format json | grep -q "$2"; }
withdrawn() { ! advertises 103 10.78.0.3; }
wait_for 30 "the second advertises the address at which it is seen" advertises 102 /ip4/10.78.0.2/tcp/22692
wait_for 30 "the third reaches the second" ask 103 peers ping h102 --count 1 >/dev/null
wait_for 30 "the third withdraws an address that leads nowhere" withdrawn
is_judged() { [[ $(reachable 103) == "$1" ]]; }
is_unreached() { { ask 103 doctor 2>/dev/null || true; } | grep '^- *reachable.*could not dial' >/dev/null; }
wait_for 30 "doctor says that nobody dials the third, and calls that no fault" is_unreached
kill_host 103
sleep 0.5
start 103 --no-mdns --bootstrap 10.78.0.1 --advertise 10.78.0.3:5000
wait_for 30 "doctor says that the third is reached at its outer address" is_judged ok
say "all passed"
