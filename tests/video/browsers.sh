#!/usr/bin/env bash
# Video at both ends, with real partners: the page and sharing in Chromium and Firefox; RTSP with ffmpeg, GStreamer and MediaMTX; recording.
# Prints the figures of docs/reference/video.md, and fails if one misses its target. The machine must be otherwise idle.
#
#   tests/video/browsers.sh [path to banyan] [case …]       # the cases are in tests/video/cases.py; SHOTS=DIR keeps screenshots
#
# Needs root, curl, ffmpeg, Chromium, Firefox, Xvfb, Openbox, xdotool, nftables and Python; exits 77 without. With chromium-headless-shell, two cores suffice.
# Partners that are missing are named and left out.
set -euo pipefail
source "$(dirname "$0")/../netns/hosts.sh"
needs curl ffmpeg chromium firefox-esr Xvfb openbox xdotool nft python3
isolate "$@"

# Nodes run on hosts 1 to 3, viewers on host 9.
for host in 1 2 3 9; do add_host "$host"; done
# A host gets its link-local IPv6 address a second or two later, and Chromium then aborts the pages that it is loading.
has_link_local() { [[ -n $(ip -n h9 -6 address show dev eth0 -tentative) ]]; }
[[ ! -e /proc/net/if_inet6 ]] || wait_for 30 "the IPv6 address of the viewers' host" has_link_local
python3 -Bu "$(dirname "$0")/cases.py" "$(realpath "${1:-target/release/banyan}")" "$work" "${@:2}"
