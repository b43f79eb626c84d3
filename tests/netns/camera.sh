#!/usr/bin/env bash
# README's camera, to hosts that wait for it on links that carry it three times. Prints the time to each first picture, and fails
# if a player with a reserve of half a second would stall, or if a picture does not decode.
#
#   tests/netns/camera.sh [path to banyan] [seconds]
#
# HOSTS (30) is the number of viewers. The camera is a node of another mesh that plays by RTSP; CAMERA names its program.
# Needs root, ffmpeg, iproute2 and python3; exits 77 without.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs ffmpeg python3
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
seconds=${2:-20} last=$((${HOSTS:-30} + 1))
at() { BANYAN_SOCKET=$work/$1.sock inside "$1" "$banyan" "${@:2}"; }
camera() { BANYAN_SOCKET=$work/camera.sock inside 1 "$(realpath "${CAMERA:-$banyan}")" "$@"; }

# About 3.1 Mbit/s as MPEG-TS. Noise keeps the encoder at that rate although the picture is small.
ffmpeg -v error -f lavfi -i "testsrc2=size=320x180:rate=25,noise=alls=60:allf=t" -t 4 -pix_fmt yuv420p \
    -c:v libx264 -preset ultrafast -g 50 -b:v 3000k -maxrate 3000k -bufsize 300k "$work/film.mp4"
for ((host = 1; host <= last; host++)); do
    add_host "$host"
    burst=4kb limit_link "$host" 10mbit
    use_cubic "$host"
    at "$host" run --label "h$host" >"$work/run$host.log" 2>&1 &
done
camera run --mesh camera --no-mdns --listen /ip4/127.0.0.1/tcp/0 --data-dir "$work/camera" --rtsp 127.0.0.1:8554 >"$work/camera.log" 2>&1 &
camera wait ready --timeout 60 >/dev/null
for ((host = 2; host <= last; host++)); do
    at "$host" wait "peers=$((last - 1))" --timeout 60 >/dev/null || fail "host $host does not know the others"
    mkfifo "$work/h$host"
    at "$host" subscribe cam/front >"$work/h$host" 2>"$work/subscribe$host.log" &
    pipes+=("$work/h$host")
done
python3 "$(dirname "$0")/pictures.py" "$seconds" "$work/began" "${pipes[@]}" &
players=$!
sleep 2
ffmpeg -v error -nostdin -re -stream_loop -1 -i "$work/film.mp4" -c copy -f mpegts - | camera publish stream >"$work/film.log" 2>&1 &
# A camera has no past to send, so the publisher begins with the film.
camera wait track=stream --timeout 30 >/dev/null
touch "$work/began"
at 1 publish cam/front rtsp://127.0.0.1:8554/stream >"$work/publish.log" 2>&1 &
wait "$players"
for host in 2 "$last"; do
    ffmpeg -v error -xerror -i "$work/h$host.ts" -t $((seconds - 4)) -f null - || fail "h$host has a damaged picture"
done
