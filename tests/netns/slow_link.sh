#!/usr/bin/env bash
# A live track of lines over a link that carries half of it: the subscriber must skip to the present, not fall behind.
#
#   tests/netns/slow_link.sh [path to banyan] [kbit/s of the link] [flags of banyan publish…]
#
# Needs root and iproute2; exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
kbit=${2:-1000} lines_per_s=20 seconds=25
printf -v filling '%*s' $((2 * kbit * 125 / lines_per_s)) ''
now_us() { printf -v "$1" '%s' "${EPOCHREALTIME/[.,]/}"; }

for host in 1 2; do
    add_host $host
    # With BBR, TCP itself may stall for many seconds on so slow a link.
    use_cubic $host
    inside $host "$banyan" run >"$work/run$host.log" 2>&1 &
done
inside 2 "$banyan" wait peers=1 --timeout 30 >/dev/null || fail "the nodes do not meet"
# The usual burst of 64 KiB would be a queue of seconds at these rates.
tc qdisc replace dev port2 root tbf rate "${kbit}kbit" burst 4kb latency 200ms

# Each line holds its number and the time at which it was written.
write() {
    local line now begun
    mkfifo "$work/never"
    now_us begun
    for ((line = 0; ; line++)); do
        now_us now
        ((now - begun > line * 1000000 / lines_per_s)) || read -rt 0.05 <>"$work/never" || true
        now_us now
        echo "$line $now $filling"
    done
}
write | inside 1 "$banyan" publish feed --framing lines --mode live "${@:3}" 2>"$work/publish.log" &
inside 2 "$banyan" subscribe feed --framing lines >"$work/lines" 2>"$work/subscribe.log" &

lag_ms() {
    local now written
    read -r _ written _ < <(tail -n 2 "$work/lines") || fail "no line has come"
    now_us now
    echo $(((now - written) / 1000))
}
lags=()
for ((second = 5; second <= seconds; second += 5)); do
    sleep 5
    lags+=("$(lag_ms)")
    say "after $second s: ${lags[-1]} ms behind, $(wc -l <"$work/lines") lines"
done
# A subscriber that skips nothing is behind by half of the time that has passed.
((lags[-1] < seconds * 1000 / 2 / 3)) || fail "the subscriber has not caught up"
(($(wc -l <"$work/lines") > seconds * lines_per_s / 3)) || fail "the link was not used"
