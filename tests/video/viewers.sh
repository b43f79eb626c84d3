#!/usr/bin/env bash
# The cost of viewers to the node that serves them, and the time until a new viewer has the data of a first picture.
#
#   tests/video/viewers.sh [path to banyan] [viewers] [seconds]
#
# One node publishes H.264 and AAC at 2 Mbit/s in MPEG-TS, with a key frame every 2 s. A second node serves it in each form.
# Fails if the viewers cost that node more than a tenth of a core, which holds for 20 viewers and a release build.
# Needs root, ffmpeg and curl; exits 77 without.
set -euo pipefail
source "$(dirname "$0")/../netns/hosts.sh"
source "$(dirname "$0")/../netns/players.sh"
needs ffmpeg curl
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
count=${2:-20} seconds=${3:-10} url=http://127.0.0.1:7070/live
at() { "$banyan" "${@:2}" --socket "$work/$1.sock"; }
node() {
    "$banyan" run --no-mdns --data-dir "$work/$1" --socket "$work/$1.sock" --listen "/ip4/127.0.0.1/tcp/400$1" "${@:2}" \
        >"$work/node$1.log" 2>&1 &
    at "$1" wait ready --timeout 20 >/dev/null || fail "node $1 does not start"
}
cpu_ms() { awk '{ sum += $1 } END { printf "%d", sum / 1e6 }' /proc/"$server"/task/*/schedstat; }

# A player of HLS: reloads the playlist every second, and fetches each segment once.
follow_playlist() {
    local name
    declare -A seen
    while sleep 1; do
        for name in $(curl -sf "$url/cam.m3u8" | grep -v '^#'); do
            [[ ${seen[$name]:-} ]] || curl -sf "http://127.0.0.1:7070/segments/${name#*segments/}"
            seen[$name]=1
        done
    done
}
view() { if [[ $1 == m3u8 ]]; then follow_playlist; else curl -sfN "$url/cam.$1"; fi; }

# The median of five requests, in milliseconds. A body begins with a whole key frame, so its first byte stands for a picture.
first_picture() {
    for _ in 1 2 3 4 5; do
        curl -s -m 0.7 -o /dev/null -w '%{time_starttransfer}\n' "$url/cam.$1" || true
    done | awk '{ printf "%d\n", $1 ? $1 * 1000 : 700 }' | sort -n | sed -n 3p
}

ffmpeg -v error -nostdin -f lavfi -i 'color=gray:s=320x180:r=25,noise=alls=60:allf=t' -f lavfi -i sine=r=48000 -t 4 \
    -c:v libx264 -preset ultrafast -g 50 -b:v 1900k -maxrate 1900k -bufsize 1M -c:a aac "$work/clip.mp4"
node 1
node 2 --bootstrap 127.0.0.1:4001 --http 127.0.0.1:7070
server=$!
at 2 wait peers=1 --timeout 20 >/dev/null || fail "the nodes do not meet"
ffmpeg -v error -nostdin -re -stream_loop -1 -i "$work/clip.mp4" -c copy -f mpegts - | at 1 publish cam 2>"$work/publish.log" &
at 2 subscribe cam >/dev/null &
at 2 wait track=cam --timeout 20 >/dev/null || fail "the track does not arrive"

row() { printf '%-6s %18s %22s %18s\n' "$@"; }
row FORM "% OF A CORE" "KB/S, SLOWEST VIEWER" "FIRST PICTURE MS"
is_cheap=true
set -m
for form in ts mp4 m3u8; do
    viewers=()
    for viewer in $(seq "$count"); do
        view "$form" >>"$work/$viewer.out" &
        viewers+=($!)
    done
    sleep 4
    truncate -s 0 "$work"/*.out
    before=$(cpu_ms) begun=$(now_ms)
    sleep "$seconds"
    took=$(($(now_ms) - begun))
    permille=$((($(cpu_ms) - before) * 1000 / took))
    slowest=$(($(stat -c %s "$work"/*.out | sort -n | head -n 1) / took))
    { kill -- "${viewers[@]/#/-}" && wait "${viewers[@]}"; } 2>/dev/null || true
    row "$form" "$((permille / 10)).$((permille % 10))" "$slowest" "$(first_picture "$form")"
    ((slowest > 150)) || fail "a viewer of $form has not got the stream"
    ((permille <= 100)) || is_cheap=false
done
$is_cheap || fail "the viewers cost more than a tenth of a core"
