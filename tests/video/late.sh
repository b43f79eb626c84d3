#!/usr/bin/env bash
# Viewers who come late, with real players: how long they wait for a picture, and what they see when a relay dies, a link
# is slow, or the camera restarts.
#
#   tests/video/late.sh [path to banyan] [seconds after the start at which viewers come…]
#
# Twelve hosts with links of 100 Mbit/s and default settings. The first publishes H.264 and AAC at 4 Mbit/s with a key frame
# every 10 s, as MPEG-TS, fragmented MP4 and Matroska. Eight follow all three, which is more than one uplink carries. Viewers
# ask the other three, by HTTP. VIEWERS (3) come with each player, and 20 with ffmpeg the last time; SHOT names a file for a
# picture of the page. Needs root, ffmpeg, curl, jq, VLC, mpv and Chromium, or exits with 77.
set -euo pipefail
source "$(dirname "$0")/../netns/hosts.sh"
source "$(dirname "$0")/../netns/players.sh"
needs ffmpeg curl jq vlc mpv chromedriver
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
moments=("${@:2}")
((${#moments[@]})) || moments=(0 30)
kinds=(ts mp4 mkv)
declare -A format=([ts]=mpegts [mkv]="matroska -cluster_time_limit 200"
    [mp4]="mp4 -movflags frag_keyframe+empty_moov+default_base_moof -frag_duration 200000")
at() { inside "$1" "$banyan" "${@:2}"; }

# The players have a host of their own, the one that this script runs on.
ip address add 10.78.0.100/24 dev switch
for host in {1..12}; do
    add_host "$host"
    limit_link "$host" 100mbit
    at "$host" run --label "h$host" --http 0.0.0.0:7070 --anonymous http >"$work/run$host.log" 2>&1 &
done
ffmpeg -v error -f lavfi -i "testsrc2=size=1280x720:rate=25" -f lavfi -i "sine=frequency=440" -t 20 -pix_fmt yuv420p \
    -c:v libx264 -preset ultrafast -g 250 -keyint_min 250 -sc_threshold 0 -b:v 3800k -maxrate 4000k -bufsize 4000k \
    -c:a aac -ar 48000 -b:a 128k "$work/film.mp4"
for host in {1..12}; do at "$host" wait peers=11 --timeout 30 >/dev/null; done
players=(ffmpeg vlc mpv chromium)
start_browser

camera() { # KIND
    {
        echo "$BASHPID" >"$work/camera.$1"
        # shellcheck disable=SC2086
        exec ffmpeg -v error -nostdin -re -stream_loop -1 -i "$work/film.mp4" -c copy -f ${format[$1]} -
    } 2>>"$work/camera.log" | at 1 publish "cam/$1" >>"$work/publish.log" 2>&1 || true
} 2>/dev/null
for kind in "${kinds[@]}"; do
    for host in {2..9}; do at "$host" subscribe "cam/$kind" >/dev/null 2>"$work/follower$host.$kind" & done
    camera "$kind" &
done
began=$SECONDS

# --- The first picture -------------------------------------------------------------------------------

timed() { # COMMAND…: prints the milliseconds that it takes
    local begun
    begun=$(now_ms)
    timeout 20 "$@" </dev/null >>"$work/errors" 2>&1 || echo "$1 ended with $?" >>"$work/errors"
    echo $(($(now_ms) - begun))
}
# Prints the page's age in milliseconds once its video moves.
page_plays() {
    in_page 'return new Promise((done) => { let before; const timer = setInterval(() => {
        const video = document.querySelector("video"), time = video?.videoWidth && !video.seeking ? video.currentTime : NaN;
        if (time > before) { clearInterval(timer); done(Math.round(performance.now())); }
        before = time; }, 20); })' || fail "the page does not play: $(in_page 'return document.body.innerText')"
}
first_picture() { # PLAYER KIND
    local node=http://10.78.0.$((10 + RANDOM % 3)):7070
    local url=$node/v1/tracks/cam/$2/subscribe
    case $1 in
        ffmpeg) timed ffmpeg -v error -analyzeduration 500k -i "$url" -frames:v 1 -an -f null - ;;
        mpv) timed mpv --no-config --profile=low-latency --vo=null --ao=null --frames=1 --really-quiet "$url" ;;
        vlc) vlc_first_picture "$url" ;;
        chromium) browse "$node/watch/cam/$2" && page_plays && browse about:blank ;;
    esac
}
echo "Milliseconds from starting a player to its first picture: median (longest)"
printf '| %s ' joined container "${players[@]}" && echo '|'
for moment in "${moments[@]}"; do
    while ((SECONDS - began < moment)); do sleep 1; done
    for kind in "${kinds[@]}"; do
        printf '| after %s s | %s ' $((SECONDS - began)) "$kind"
        for player in "${players[@]}"; do
            viewers=$((moment == 0 ? 1 : ${VIEWERS:-3}))
            [[ $player != ffmpeg || $moment != "${moments[-1]}" || $moment == 0 ]] || viewers=20
            for ((viewer = 0; viewer < viewers; viewer++)); do
                first_picture "$player" "$kind"
                ((moment == 0)) || sleep "0.$((RANDOM % 10))"
            done | sort -V | awk '{ took[NR] = $1 } END { printf "| %s (%s) ", took[int((NR + 1) / 2)], took[NR] }'
        done
        echo '|'
    done
done
[[ ! -s $work/errors ]] || fail "players complain: $(sort "$work/errors" | uniq -c | head)"
for kind in "${kinds[@]}"; do
    apart=$(ffprobe -v error -analyzeduration 500k -show_entries stream=start_time -of json \
        "http://10.78.0.10:7070/v1/tracks/cam/$kind/subscribe" | jq '[.streams[].start_time | tonumber] | (max - min) * 1000 | round')
    say "$kind: the first sound and the first picture are $apart ms apart"
done

# --- Three viewers who stay ----------------------------------------------------------------------------

frames() { sed -n 's/^frame=//p' "$work/progress$1" 2>/dev/null | tail -n 1 | grep . || echo 0; }
has_frames() { (($(frames "$1") >= $2)); }
all_play() { for host in 10 11 12; do wait_for 20 "a picture at host $host" has_frames "$host" $(($(frames "$host") + $1)); done; }
for host in 10 11 12; do
    # So that the relay that is killed is none of them.
    at "$host" capacity 0 >/dev/null
    at "$host" subscribe cam/ts 2>"$work/viewer$host.log" |
        ffmpeg -v error -analyzeduration 500k -i - -an -fps_mode passthrough -f null -stats_period 0.1 \
            -progress "$work/progress$host" - 2>"$work/decoder$host.log" &
done
all_play 260
figure() { at "$1" tracks --format json | jq ".data.tracks[] | select(.track == \"cam/ts\") | .here.$2"; }
for host in 10 11 12; do missing[host]=$(figure "$host" missing); done
undisturbed() { for host; do [[ $(figure "$host" missing) == "${missing[host]}" && ! -s $work/decoder$host.log ]] || return; done; }

parent=$(at 1 tree cam/ts --format json | jq -r '.data.nodes as $all | [$all[] | select(.label | test("^h1[012]$")) | .parent as $id
    | $all[] | select(.peer_id == $id) | .label | select(test("^h[2-9]$"))][0] // "" | ltrimstr("h")')
[[ -n $parent ]] || fail "no viewer is fed by a relay: $(at 1 tree cam/ts)"
kill_host "$parent"
all_play 50
undisturbed 10 11 12 || fail "a viewer has noticed that a relay died"
say "killed h$parent, the parent of a viewer: all three play on, nothing missed, no decoder error"

newest() { figure "$1" ring_next; }
has_object() { (($(newest "$1") >= $2)); }
first=$(newest 1)
limit_link 12 2mbit
sleep 30
limit_link 12 100mbit
restored=$(now_ms) of_a_second=$((($(newest 1) - first) / 30))
is_up_to_date() { has_object 12 $(($(newest 1) - of_a_second)); }
wait_for 20 "host 12 to catch up" is_up_to_date
say "h12 had half of the rate for 30 s: less than 1 s behind $(($(now_ms) - restored)) ms later; it has skipped $(figure 12 missing) objects"
undisturbed 10 11 || fail "another viewer has noticed it"

restart() { # KIND
    kill -9 "$(<"$work/camera.$1")"
    # Longer than a player may be behind.
    sleep 15
    camera "$1" &
    restarted=$(now_ms)
}
restart ts
all_play 3
say "the camera was gone for 15 s: three viewers play again $(($(now_ms) - restarted)) ms after its start"
[[ -n ${session:-} ]] || exit 0
for kind in "${kinds[@]}"; do
    browse "http://10.78.0.10:7070/watch/cam/$kind"
    page_plays >/dev/null
    [[ -z ${SHOT:-} || $kind != mp4 ]] || screenshot "$SHOT"
    restart "$kind"
    page_plays >/dev/null
    took=$(($(now_ms) - restarted))
    # The first pictures may be the last ones from before.
    sleep 3
    page_plays >/dev/null
    say "$kind: the page moves $took ms after the camera's start, and still plays after $(($(now_ms) - restarted)) ms"
done
