#!/usr/bin/env bash
# An array from one Python process to several, on hosts with limited links.
#
#   node/python/benchmarks/array.sh [path to banyan] [MEGABYTES] [MBIT] [RECEIVERS]        default: 1000 100 11
#
# A benchmark: it prints the time beside that of one copy, and the peak memory of programs and of nodes beside the array's size.
# It fails if an array differs.
# Needs root, a release build, idle cores, and the Python that node/python/check makes.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
source "$here/../../../tests/netns/hosts.sh"
python=${PYTHON:-$here/../../../target/python/bin/python}
needs "$python"
isolate "$@"
banyan=$(realpath "${1:-target/release/banyan}") megabytes=${2:-1000} mbit=${3:-100} receivers=${4:-11}

for host in $(seq $((receivers + 1))); do
    add_host "$host"
    limit_link "$host" "${mbit}mbit"
    inside "$host" "$banyan" run --label "h$host" >"$work/node$host.log" 2>&1 &
done
inside 1 "$banyan" wait "peers=$receivers" --timeout 60
for host in $(seq 2 $((receivers + 1))); do
    inside "$host" "$python" -B "$here/one_array.py" receive >"$work/got$host" &
done
inside 1 "$banyan" wait "receivers=$receivers@array" --timeout 120
inside 1 "$python" -B "$here/one_array.py" send "$megabytes" "$receivers" >"$work/sent"
read -r sum memory seconds <"$work/sent"
for host in $(seq 2 $((receivers + 1))); do
    wait_for 60 "the array at host $host" test -s "$work/got$host"
    read -r got peak <"$work/got$host"
    [[ $got == "$sum" ]] || fail "the array of host $host differs"
    ((peak < memory)) || memory=$peak
done
node_memory=0
for host in $(seq $((receivers + 1))); do
    for process in $(ip netns pids "h$host"); do
        [[ /proc/$process/exe -ef $banyan ]] || continue
        peak=$(awk '/^VmHWM/ { print int($2 * 1024 / 1e6) }' "/proc/$process/status")
        ((peak < node_memory)) || node_memory=$peak
    done
done
awk -v s="$seconds" -v mb="$megabytes" -v mbit="$mbit" -v program="$memory" -v node="$node_memory" 'BEGIN {
    printf "%.1f s, %.2f times one copy\n", s, s * mbit / 8 / mb
    printf "at most %d MB in a Python process, %.2f times the array; %d MB in a node, %.2f times\n", program, program / mb, node, node / mb
}'
