#!/usr/bin/env bash
# A real stream with nothing but the commands of the README: 12 hosts with links of 100 Mbit/s, MPEG-TS of 20 Mbit/s in
# real time, two relays killed on the way. Every survivor must hold every byte, and the picture must decode without an error.
#
#   tests/video/stream.sh [path to banyan] [seconds]
#   HOSTS=100 KILLS=5 KBIT=500 SIZE=320x180 tests/video/stream.sh       # a crowd
#
# Needs root, ffmpeg, iproute2 and jq; the hosts are network namespaces of its own. Exits 77 where something is missing.
set -euo pipefail
source "$(dirname "$0")/../netns/hosts.sh"
needs ffmpeg jq
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
seconds=${2:-45}
count=${HOSTS:-12} kills=${KILLS:-2} kbit=${KBIT:-19500}
mapfile -t hosts < <(seq "$count")
declare -A subscribe_pid

ask() { inside "$1" "$banyan" "${@:2}" --format json 2>/dev/null; }
all_attached() { [[ $(ask 1 tree cam/front | jq '[.data.nodes[] | select(.attached)] | length') == "$1" ]]; }

for host in "${hosts[@]}"; do
    add_host "$host"
    limit_link "$host" 100mbit
    inside "$host" "$banyan" run --label "h$host" >"$work/run$host.log" 2>&1 &
done
for host in "${hosts[@]}"; do inside "$host" "$banyan" wait peers=$((count - 1)) --timeout 60 >/dev/null || fail "host $host does not know the others"; done
say "$count hosts know each other; all but the first wait for the camera"
for host in "${hosts[@]:1}"; do
    inside "$host" "$banyan" subscribe cam/front >"$work/$host.ts" 2>"$work/subscribe$host.log" &
    subscribe_pid[$host]=$!
done

ffmpeg -hide_banner -loglevel error -f lavfi -i "testsrc2=size=${SIZE:-1280x720}:rate=25" -f lavfi -i "sine=frequency=440" -t "$seconds" \
    -c:v mpeg2video -g 25 -b:v "${kbit}k" -minrate "${kbit}k" -maxrate "${kbit}k" -bufsize "$((kbit / 5))k" -c:a mp2 -b:a 128k -f mpegts "$work/film.ts"
say "streaming $seconds s of MPEG-TS, $(($(stat -c %s "$work/film.ts") * 8 / seconds / 1000)) kbit/s"
# The copy that is compared is what ffmpeg wrote.
inside 1 "$banyan" publish cam/front -- sh -c "ffmpeg -v error -re -i '$work/film.ts' -map 0 -c copy -f mpegts - | tee '$work/sent.ts'" \
    >"$work/publish.log" 2>&1 &
publish_pid=$!
wait_for 15 "everyone to be attached" all_attached "$count"

for kill in $(seq "$kills"); do
    sleep $((seconds / (kills + 2)))
    inside 1 "$banyan" tree cam/front
    relay=$(ask 1 tree cam/front | jq -r '[.data.nodes[] | select(.role == "relay")][0].label' | tr -d h)
    say "killing relay h$relay"
    kill_host "$relay"
    unset "subscribe_pid[$relay]"
    wait_for 10 "the survivors to be attached" all_attached $((count - kill))
done

wait "$publish_pid" || fail "publishing ended with $?"
for host in "${!subscribe_pid[@]}"; do
    wait "${subscribe_pid[$host]}" || fail "subscriber $host ended with $?"
    cmp "$work/sent.ts" "$work/$host.ts" || fail "subscriber $host has not what was sent"
    errors=$(ffmpeg -hide_banner -v warning -xerror -i "$work/$host.ts" -f null - 2>&1) || fail "host $host: $errors"
    [[ -z $errors ]] || fail "host $host does not decode cleanly: $errors"
    # Time stamps that jump are what a viewer sees as a discontinuity.
    jumps=$(ffprobe -v error -select_streams v -show_entries packet=dts_time -of default=nokey=1:noprint_wrappers=1 \
        "$work/$host.ts" | awk '/^[0-9.]+$/ { if (n++ && ($1 - last > 0.06 || $1 <= last)) jumps++; last = $1 }
            END { print (n > 100 ? jumps + 0 : "too few packets") }')
    [[ $jumps == 0 ]] || fail "host $host: jumps in time: $jumps"
    say "h$host: byte-identical, decodes without an error, no jump in time"
done
say "${#subscribe_pid[@]} survivors hold the whole stream"
