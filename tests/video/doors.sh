#!/usr/bin/env bash
# Video in and out with real partners: how soon each has a picture, and how old it is.
#
#   tests/video/doors.sh [path to banyan] [seconds for which the camera is gone]
#
# ffmpeg pushes by RTMP to the first of four nodes, each of which feeds the next; players ask the last one, and a receiver
# takes its multicast. Then a camera is published by RTSP, goes, and comes back. All in one network namespace of its own.
# The source is white in every other ten seconds of the clock: a player that sees it turn white late is late by that much.
# Needs root, ffmpeg, jq, iproute2, VLC, Chromium and GStreamer's RTSP server. Exits with 77 without them.
set -euo pipefail
source "$(dirname "$0")/../netns/hosts.sh"
source "$(dirname "$0")/../netns/players.sh"
needs ffmpeg jq curl cvlc chromedriver
/usr/bin/python3 -c "import gi; gi.require_version('GstRtspServer', '1.0')" 2>/dev/null || skip "GStreamer's RTSP server"
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
gone_s=${2:-30}
ip route add 239.0.0.0/8 dev lo
pids=()
at() { "$banyan" "${@:2}" --socket "$work/$1.sock"; }
start() { "${@:2}" >"$work/$1.log" 2>&1 & pids+=($!); }
node() {
    start "node$1" "$banyan" run --mesh doors --no-mdns --label "n$1" --data-dir "$work/$1" --socket "$work/$1.sock" \
        --listen "/ip4/127.0.0.1/tcp/400$1" --root-slots 1 --capacity 1 "${@:2}"
    wait_for 20 "node $1 to answer" at "$1" wait ready --timeout 1 >/dev/null 2>&1
}
picture() { # picture SIZE: white in every other ten seconds
    echo "color=black:size=$1:rate=25,noise=alls=20:allf=t,drawbox=color=white:t=fill:enable='lt(mod(time(0)\,20)\,10)'"
}

node 1 --rtmp 127.0.0.1:1935
for n in 2 3; do node "$n" --bootstrap 127.0.0.1:4001; done
node 4 --bootstrap 127.0.0.1:4001 --http 127.0.0.1:7070
for n in 1 2 3 4; do at "$n" wait peers=3 --timeout 20 >/dev/null; done
start encoder ffmpeg -hide_banner -loglevel error -nostdin -re -f lavfi -i "$(picture 640x360)" -re -f lavfi -i "sine=frequency=440" \
    -c:v libx264 -preset ultrafast -tune zerolatency -pix_fmt yuv420p -g 50 -c:a aac -f flv rtmp://127.0.0.1/live/cam/1
wait_for 20 "the stream at the last node" at 4 wait track=cam/1 --timeout 1 >/dev/null 2>&1
for n in 2 3 4; do
    at "$n" subscribe cam/1 >/dev/null 2>&1 & pids+=($!)
    wait_for 20 "node $n to be fed" bash -c "'$banyan' tree cam/1 --socket '$work/1.sock' --format json | jq -e '[.data.nodes[] | select(.attached)] | length >= $n'" >/dev/null 2>&1
done
start cast at 4 subscribe cam/1 udp://239.0.0.1:5000

# late_by MS: how late a picture is that turned white or black now
late_by() { echo $(($1 % 10000)); }
row() { printf '%-30s %-12s %13s %10s\n' "$@"; }
# Watches brightness as `ms brightness` lines; says when the first picture came and how late the first change was.
judge() { # judge DOOR PARTNER BEGUN
    local before='' first='' ms light
    while read -r ms light; do
        light=$((${light%.*} > 128))
        first=${first:-$((ms - $3))}
        # At first a player shows black, or what was before it caught up.
        if [[ -n $before && $light != "$before" ]] && ((ms - $3 - first > 2000)); then
            row "$1" "$2" "$first ms" "$(late_by "$ms") ms"
            return
        fi
        before=$light
    done
    row "$1" "$2" "${first:-none}${first:+ ms}" "-"
}
by_ffmpeg() { # by_ffmpeg DOOR URL
    local begun line
    begun=$(now_ms)
    # MPEG-TS says nothing of its streams in front. What has a beginning must not be read without a buffer, which loses it.
    local quick=()
    [[ $2 == *.m3u8 || $2 == *.mp4 ]] || quick=(-fflags nobuffer -flags low_delay -analyzeduration 500k)
    timeout 40 ffmpeg -hide_banner -loglevel error -nostdin "${quick[@]}" -i "$2" -an \
        -vf "scale=32:32,signalstats,metadata=print:key=lavfi.signalstats.YAVG:file=-:direct=1" -f null - 2>>"$work/players.log" |
        while read -r line; do [[ $line != *YAVG=* ]] || echo "$(now_ms) ${line#*=}"; done | judge "$1" ffmpeg "$begun" || true
}
by_vlc() { row "$1" VLC "$(vlc_first_picture "$2") ms" "-"; }
by_chromium() {
    local begun script
    script='const video = document.querySelector("video"); if (!video || !video.videoWidth) return "";
        const canvas = document.createElement("canvas"); canvas.width = canvas.height = 8; const pen = canvas.getContext("2d");
        pen.drawImage(video, 0, 0, 8, 8); return `${Date.now()} ${pen.getImageData(4, 4, 1, 1).data[0]}`'
    begun=$(now_ms)
    browse "$2" || true
    while (($(now_ms) - begun < 30000)); do
        line=$(in_page "$script" || true)
        [[ -z $line ]] || echo "$line"
        sleep 0.02
    done | judge "$1" Chromium "$begun" || true
    browse about:blank
}

row DOOR PARTNER "FIRST PICTURE" DELAY
url=http://127.0.0.1:7070
for form in ts mp4 m3u8; do by_ffmpeg "/live/cam/1.$form" "$url/live/cam/1.$form"; done
by_ffmpeg udp://239.0.0.1:5000 "udp://239.0.0.1:5000?overrun_nonfatal=1"
for form in ts mp4 m3u8; do by_vlc "/live/cam/1.$form" "$url/live/cam/1.$form"; done
by_vlc udp://239.0.0.1:5000 udp://@239.0.0.1:5000
start_browser
by_chromium /watch/cam/1 "$url/watch/cam/1"
for form in mp4 m3u8; do by_chromium "/live/cam/1.$form" "$url/live/cam/1.$form"; done

cat >"$work/camera.py" <<'PYTHON'
import gi
gi.require_version('Gst', '1.0')
gi.require_version('GstRtspServer', '1.0')
from gi.repository import Gst, GstRtspServer, GLib
Gst.init(None)
server = GstRtspServer.RTSPServer()
server.set_address('127.0.0.1')
factory = GstRtspServer.RTSPMediaFactory()
factory.set_shared(True)
factory.set_launch('( videotestsrc is-live=true ! video/x-raw,width=320,height=240,framerate=25/1 ! x264enc tune=zerolatency '
                   'speed-preset=ultrafast key-int-max=25 ! rtph264pay name=pay0 )')
server.get_mount_points().add_factory('/live', factory)
server.attach(None)
GLib.MainLoop().run()
PYTHON
camera() { start camera /usr/bin/python3 "$work/camera.py"; }
epoch() { at 4 tracks --format json | jq '[.data.tracks[] | select(.track == "cam/2") | .epoch][0] // 0'; }
published_since() { (($(epoch) > $1)); }
camera
camera_pid=${pids[-1]}
begun=$(now_ms)
start rtsp at 1 publish cam/2 rtsp://127.0.0.1:8554/live
wait_for 20 "the camera" published_since 0
row "rtsp:// in" GStreamer "$(($(now_ms) - begun)) ms" "-"
kill "$camera_pid"
sleep "$gone_s"
before=$(epoch)
camera
begun=$(now_ms)
wait_for 20 "the camera after $gone_s s" published_since "$before"
row "rtsp:// in, after ${gone_s} s" GStreamer "$(($(now_ms) - begun)) ms" "-"
