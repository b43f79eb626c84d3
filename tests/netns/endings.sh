#!/usr/bin/env bash
# Many short publications pass through a relay. Every subscriber must get each one whole, and must end by itself.
#
#   tests/netns/endings.sh [path to banyan] [publications (300)] [seed]
#
# The seed draws the mode, the integrity, the size, and the pause between the last byte and the end of the input. The end then
# meets the node's timers and threads at ever different points.
# Needs root and iproute2. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
count=${2:-300} seed=${3:-$RANDOM}
modes=(reliable live) integrities=(signed none)
declare -A subscriber

for host in 1 2 3; do
    add_host "$host"
    inside "$host" "$banyan" run --label "h$host" --root-slots 1 >"$work/run$host.log" 2>&1 &
done
for host in 1 2 3; do
    inside "$host" "$banyan" wait peers=2 --timeout 60 >/dev/null || fail "host $host does not know the others"
done

has_begun() { [[ -s $work/2.bin && -s $work/3.bin ]]; }
# A line goes ahead, so that the rest meets a tree that stands. Random bytes could be held back as the start of a video.
input() {
    head -n 1 "$work/sent.bin"
    wait_for 30 "the first line of $what" has_begun
    tail -n +2 "$work/sent.bin"
    sleep "${pause_ms}e-3"
}

RANDOM=$seed
for ((nth = 1; nth <= count; nth++)); do
    options=(--mode "${modes[RANDOM % 2]}" --integrity "${integrities[RANDOM % 2]}")
    bytes=$((RANDOM * (RANDOM % 12))) pause_ms=$((RANDOM % 40))
    what="publication $nth of seed $seed (${options[*]}, $bytes bytes, $pause_ms ms)"
    { echo begin; head -c "$bytes" /dev/urandom; } >"$work/sent.bin"
    for host in 2 3; do
        rm -f "$work/$host.bin"
        inside "$host" "$banyan" subscribe "file$nth" --from oldest >"$work/$host.bin" 2>"$work/subscribe$host.log" &
        subscriber[$host]=$!
    done
    input | inside 1 "$banyan" publish "file$nth" "${options[@]}" >"$work/publish.log" 2>&1 &
    wait_for_exit 60 "$what" $!
    for host in 2 3; do
        wait_for_exit 30 "subscriber $host of $what" "${subscriber[$host]}"
        cmp "$work/sent.bin" "$work/$host.bin" || fail "subscriber $host has not got $what"
    done
done
say "$count publications of seed $seed have arrived whole and ended"
