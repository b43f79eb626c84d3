#!/usr/bin/env bash
# Sends each folder from one host to all others with `banyan send`, libtorrent, Syncthing, and tar along a chain with and without zstd.
# Checks every copy, and prints a Markdown table for each folder. The single runs are shown on standard error.
#
#   tests/bench/files/run.sh BANYAN FOLDER…
#
# HOSTS (8)         the source and its receivers
# MBIT (30)         the rate of every link. Lower it if a table says that the processors were the limit
# RUNS (3)          a figure is the median of so many runs
# TOOLS (all)       some of "libtorrent syncthing tar-zstd tar"; Banyan always runs
# PYTHON (python3)  an interpreter that has libtorrent 2.1 or later
#
# Swarms need time to get going, so publish only figures for folders of 500 MB or more.
# Needs root, iproute2, syncthing, zstd, and room in TMPDIR for a copy on each host. Exits 77 where something is missing.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
source "$here/../../netns/hosts.sh"
(($# >= 2)) || { echo "usage: $0 BANYAN FOLDER…" >&2; exit 2; }
python=${PYTHON:-python3} count=${HOSTS:-8} mbit=${MBIT:-30} runs=${RUNS:-3} tools=${TOOLS:-libtorrent syncthing tar-zstd tar}
((count >= 2 && runs >= 1)) || { echo "HOSTS must be at least 2, and RUNS at least 1" >&2; exit 2; }
needs "$1" "$python"
for tool in $tools; do
    case $tool in
    libtorrent) "$python" -c 'from libtorrent import list_files' 2>/dev/null || skip "libtorrent 2.1 or later in $python (see tests/README.md)" ;;
    syncthing) needs syncthing ;;
    tar-zstd) needs tar zstd ;;
    tar) needs tar ;;
    *) echo "TOOLS has an unknown tool: $tool" >&2; exit 2 ;;
    esac
done
isolate "$@"

disk=$(mktemp -d) queue=30ms
trap 'for host in $(seq "$count"); do kill_host "$host"; done; rm -rf "$disk"' EXIT
for host in $(seq "$count"); do
    add_host "$host"
    limit_link "$host" "${mbit}mbit"
done
"$python" -B "$here/main.py" "$(realpath "$(command -v "$1")")" "$disk" "$count" "$mbit" "$runs" "$tools" "${@:2}"
