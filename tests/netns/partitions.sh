#!/usr/bin/env bash
# Hosts in two racks, whose trunk fails. Each node of the smaller rack must list an error, also after restarts, and none may
# remain when the trunk is back. Then the ordinary absences, which must raise no alarm.
#
#   sudo tests/netns/partitions.sh BANYAN [CASE…]     A case is SMALL+LARGE, or `quiet`. Default: 2+3 6+6 1+11 quiet
#
# PATIENCE=30 is the time in seconds that an error may take; the default suits a busy machine. With PROMTOOL=PATH, the alert
# rules are tried on the metrics of each node that lists an error.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
source "$here/hosts.sh"
isolate "$@"
needs jq curl
banyan=$(realpath "${1:?usage: $0 BANYAN [CASE…]}")
patience=${PATIENCE:-90}
cases=("${@:2}")
((${#cases[@]})) || cases=(2+3 6+6 1+11 quiet)

add_bridge rack
ip link add trunk type veth peer name trunk2
ip link set trunk master switch up
ip link set trunk2 master rack up
flags=()

get() { curl -sf -m 5 --unix-socket "$work/$1.sock" "http://banyan$2"; }
# The kinds of a host's errors. Fails if its node does not answer.
errors() { get "$1" /v1/problems | jq -er '[.data.problems[] | select(.severity == "harm") | .kind] | join(" ")'; }
has_peers() { [[ $(get "$1" /v1/status | jq .data.peers) == "$2" ]]; }
is_cut_off() { [[ $(errors "$1") =~ partitioned|cut_off ]]; }
is_well() { local kinds && kinds=$(errors "$1") && [[ -z $kinds ]]; }

start() {
    inside "$1" "$banyan" run --label "n$1" --socket "$work/$1.sock" --no-probes "${flags[@]}" >>"$work/$1.log" 2>&1 &
    disown
}

# stop SIGNAL HOST…
stop() {
    local host
    for host in "${@:2}"; do ip netns pids "h$host" | xargs -r kill "-$1"; done
    all "the nodes stop" is_stopped "${@:2}"
}

# all WHAT CHECK HOST…: waits until the check holds for each host.
all() {
    local host began=$SECONDS
    for host in "${@:3}"; do
        until $2 "$host"; do
            ((SECONDS - began <= patience)) || fail "$1: not n$host, which lists $(get "$host" /v1/problems)"
            sleep 0.5
        done
    done
    [[ $2 == is_stopped ]] || say "  $1 after $((SECONDS - began)) s"
}

# build SMALL LARGE: starts the hosts of both racks, and sets $small and $large.
build() {
    mapfile -t large < <(seq 1 "$2")
    mapfile -t small < <(seq $(($2 + 1)) $(($1 + $2)))
    for host in "${large[@]}"; do add_host "$host" && start "$host"; done
    for host in "${small[@]}"; do add_host "$host" rack && start "$host"; done
    heal
}

heal() {
    ip link set trunk up
    is_whole() { has_peers "$1" $((${#small[@]} + ${#large[@]} - 1)) && is_well "$1"; }
    all "the mesh is whole, without an error," is_whole "${large[@]}" "${small[@]}"
}

clear_away() {
    for host in "${large[@]}" "${small[@]}"; do remove_host "$host"; done
    all "the nodes stop" is_stopped
    rm -rf "$work"/home* "$work"/*.log
}

try_rules() {
    [[ -n ${PROMTOOL:-} ]] || return 0
    get "$1" /metrics | grep '^banyan_problem{' | jq -Rn --arg rules "$here/../../docs/monitoring/alerts.yml" '{
        rule_files: [$rules],
        tests: [{interval: "1m", input_series: [inputs | capture("(?<series>.*) (?<values>.*)")], promql_expr_test: [{
            expr: "group(ALERTS{alertstate=\"firing\",severity=\"critical\"})", eval_time: "0m", exp_samples: [{labels: "{}", value: 1}]
        }]}]}' >"$work/rules.yml"
    "$PROMTOOL" test rules "$work/rules.yml" >/dev/null || fail "no alert fires for n$1"
}

expect_errors() {
    all "$1" is_cut_off "${small[@]}"
    for host in "${small[@]}"; do try_rules "$host"; done
}

restart() {
    stop "$1" "${small[@]}"
    for host in "${small[@]}"; do start "$host"; done
}

partition() {
    flags=(--no-mdns --bootstrap 10.78.0.1 --bootstrap 10.78.0.2)
    build "$1" "$2"
    ip link set trunk down
    expect_errors "the small rack lists an error"
    say "  $(get "${small[0]}" /v1/problems | jq -r '.data.problems[0] | "\(.kind): \(.text)"')"
    restart KILL
    expect_errors "after a crash of all its nodes, again"
    heal
    stop TERM "${small[@]}"
    ip link set trunk down
    for host in "${small[@]}"; do start "$host"; done
    expect_errors "restarted before they could notice, they list an error"
    heal
    clear_away
}

# stays_well WHAT HOST…: for longer than any delay of a problem.
stays_well() {
    local host until=$((SECONDS + 32))
    all "$1: it runs" is_well "${@:2}"
    while ((SECONDS < until)); do
        for host in "${@:2}"; do is_well "$host" || fail "$1: n$host lists $(get "$host" /v1/problems)"; done
        sleep 1
    done
    say "  $1: no error"
}

quiet() {
    "$banyan" key new "$work/other.key"
    flags=(--mesh other --key-file "$work/other.key")
    add_host 99 && start 99
    flags=(--bootstrap 10.78.0.1)
    build 1 6
    sleep 3 # A node notes its address at its next review.
    ip link set trunk down
    inside 7 sh -c 'ip -4 address flush dev eth0; ip address add 192.168.7.5/24 dev eth0'
    stop TERM 1 2 3 4
    stays_well "a laptop travels, and most of a classroom is shut down" 5 6 7 99
    stop TERM 5 6 7
    for host in 2 3 7; do start "$host"; done
    stays_well "the first machines of the morning, and the laptop elsewhere" 2 3 7 99
    remove_host 99
    clear_away
}

for case in "${cases[@]}"; do
    say "$case"
    if [[ $case == quiet ]]; then quiet; else partition "${case%+*}" "${case#*+}"; fi
done
say passed
