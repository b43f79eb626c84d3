#!/usr/bin/env bash
# `banyan send` beside `rsync -aHS` to its daemon, between hosts in network namespaces. A time lasts until all is on the disks.
#
#   tests/netns/beside_rsync.sh [path to banyan] [case…]
#
# small, many   20,000 and 200,000 files of a few kB to one host, and the same again
# big           1,000 MB to one host
# nine          100 MB, and 20,000 files, to eight hosts on links of 100 Mbit/s
# room          30 MB in rooms of 12 and 24 hosts (or ROOMS) on links of 10 Mbit/s
# changed       200 MB with 100 bytes inserted; a tar of 20,000 files that is rebuilt with one file more
# trees         the folders in TREES (default: /usr/include) arrive so that `rsync -aHn` finds no difference
#
# Wrong content fails. So does a figure of `room` or `changed` beyond its bound. The other times are benchmarks: processors and
# disks decide them. All times mean something only for a release build on idle cores.
# Needs root, iproute2, rsync, python3, and 6 GB in TMPDIR. Exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs rsync python3
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
cases=("${@:2}")
((${#cases[@]})) || cases=(small many big nine room changed trees)
disk=$(mktemp -d) queue=30ms hosts=() missed=0
trap 'drop_hosts; rm -rf "$disk"' EXIT

drop_hosts() {
    local host
    for host in "${hosts[@]}"; do remove_host "$host"; done
    wait 2>/dev/null || true
    hosts=()
    rm -rf "$work"/home* "${disk:?}"/*
}

# Host 1 sends. Each of the others has a node and a daemon of rsync, with a folder for each.
build() { # hosts [rate]
    local host
    for host in $(seq "$1"); do
        hosts+=("$host")
        add_host "$host"
        [[ -z ${2:-} ]] || limit_link "$host" "$2"
        mkdir "$disk/"{banyan,rsync}"$host"
        printf 'use chroot = no\nmunge symlinks = no\nuid = 0\ngid = 0\nreverse lookup = no\n[to]\npath = %s\nread only = no\n' \
            "$disk/rsync$host" >"$work/rsync$host.conf"
        { inside "$host" rsync --daemon --no-detach --config="$work/rsync$host.conf" </dev/null &
            inside "$host" "$banyan" run --no-mdns --bootstrap 10.78.0.1 --label "h$host" --library "$disk/banyan$host" --library-accept all &
        } >>"$work/h$host.log" 2>&1
    done
    for host in "${hosts[@]}"; do inside "$host" "$banyan" wait "peers=$(($1 - 1))" --timeout 60 >/dev/null 2>&1 || fail "no mesh"; done
}

big_file() { mkdir -p "$disk/set" && head -c "${1}MB" /dev/urandom >"$disk/set/image"; }

small_files() { # count folder
    python3 - "$@" <<'END'
import os, random, sys
rng = random.Random(1)
for i in range(int(sys.argv[1])):
    os.makedirs(folder := f"{sys.argv[2]}/d{i // 1000}/e{i // 20}", exist_ok=True)
    with open(f"{folder}/f{i}", "wb") as file:
        file.write(rng.randbytes(min(int(rng.lognormvariate(8, 1.2)), 1 << 20)))
END
}

by_banyan() { inside 1 "$banyan" send "$1" --expect $((${#hosts[@]} - 1)) >"$work/send.log" 2>&1 || fail "send has failed"; }

by_rsync() {
    local host copy copies=()
    for host in ${only:-${hosts[@]:1}}; do
        inside 1 rsync -aHS "$1" "rsync://10.78.0.$host/to/" &
        copies+=($!)
    done
    for copy in "${copies[@]}"; do wait "$copy" || fail "rsync has failed"; done
}

sent() { local host all=0; for host in "${hosts[@]}"; do ((all += $(inside "$host" cat /sys/class/net/eth0/statistics/tx_bytes))); done; echo $all; }

# measure TOOL: sends the set. Sets ${seconds[TOOL]} and ${bytes[TOOL]}.
declare -A seconds bytes
measure() {
    local before begun
    sync
    before=$(sent) begun=$EPOCHREALTIME
    "by_$1" "$disk/set"
    sync
    seconds[$1]=$(awk "BEGIN { print $EPOCHREALTIME - $begun }") bytes[$1]=$(($(sent) - before))
}

# is_same SOURCE: fails unless every receiver has it as rsync would have put it, owners apart.
is_same() {
    local host
    for host in "${hosts[@]:1}"; do
        rsync -aHcn --no-owner --no-group --itemize-changes "$1" "$disk/banyan$host/" >"$work/differences.log"
        [[ ! -s $work/differences.log ]] || fail "host $host has something else than $1"
    done
}

row() { # case, Banyan's figure, rsync's, unit, what counts, its value, [its bound]
    awk -v name="$1" -v unit="$4" -v what="$5" -v bound="${7:-}" "BEGIN {
        missed = bound != \"\" && ($6) > bound + 0
        verdict = bound == \"\" ? \"\" : (\" (at most \" bound (missed ? \"; MISSED)\" : \")\"))
        printf \"%-34s banyan %7.2f %-2s   rsync %7.2f %-2s   %.2f %s%s\n\", name, $2, unit, $3, unit, $6, what, verdict
        exit missed
    }" || missed=1
}

race() { # case
    measure rsync
    measure banyan
    row "$1" "${seconds[banyan]}" "${seconds[rsync]}" s "times rsync's" "${seconds[banyan]} / ${seconds[rsync]}"
}

files_twice() { # count
    build 2
    small_files "$1" "$disk/set"
    race "$1 files"
    sleep 2
    race "$1 files again"
    is_same "$disk/set"
}

run_small() { files_twice 20000; }
run_many() { files_twice 200000; }

run_big() {
    build 2
    big_file 1000
    race "1,000 MB"
    is_same "$disk/set"
}

# The time of rsync is that of one copy, to one host.
to_eight() { # case, command that makes the set
    build 9 100mbit
    "${@:2}"
    only=2 race "$1"
    is_same "$disk/set"
    drop_hosts
}

run_nine() {
    to_eight "100 MB to eight; one copy" big_file 100
    to_eight "20000 files to eight; one copy" small_files 20000 "$disk/set"
}

busy_ticks() { awk '/^cpu / { print $2 + $3 + $4 + $7 + $8 }' /proc/stat; }

run_room() {
    local size ticks
    unset 'seconds[rsync]'
    for size in ${ROOMS:-12 24}; do
        build "$size" 10mbit
        big_file 30
        [[ -n ${seconds[rsync]:-} ]] || only=2 measure rsync
        ticks=$(busy_ticks)
        measure banyan
        ticks=$(($(busy_ticks) - ticks))
        row "30 MB in a room of $size; one copy" "${seconds[banyan]}" "${seconds[rsync]}" s "times rsync's" "${seconds[banyan]} / ${seconds[rsync]}" 1.4
        awk "BEGIN { least = 30e6 * ($size - 1); printf \"    %.2f times the least bytes; %.0f processor seconds for each GB\n\",
            ${bytes[banyan]} / least, $ticks / $(getconf CLK_TCK) * 1e9 / least }"
        is_same "$disk/set"
        drop_hosts
    done
}

after_change() { # case, command that changes the image
    by_rsync "$disk/set"
    by_banyan "$disk/set"
    # rsync takes a file for unchanged if it has the same size and the same second.
    sleep 1
    "${@:2}"
    measure rsync
    measure banyan
    row "$1" "${bytes[banyan]} / 1e6" "${bytes[rsync]} / 1e6" MB "% of the file" "${bytes[banyan]} * 100 / $(stat -c %s "$disk/set/image")" 2
    is_same "$disk/set"
}

insert() {
    { head -c 20MB "$disk/set/image" && printf '%0100d' 0 && tail -c +20000001 "$disk/set/image"; } >"$disk/image"
    mv "$disk/image" "$disk/set/image"
}
pack() { tar --sort=name -C "$disk" -cf "$disk/set/image" tree; }
pack_one_more() { echo 'one more' >"$disk/tree/d1/e60/added" && pack; }

run_changed() {
    build 2
    big_file 200
    after_change "100 bytes inserted in 200 MB" insert
    small_files 20000 "$disk/tree"
    pack
    after_change "a tar with one file more" pack_one_more
}

run_trees() {
    local tree
    build 2
    for tree in ${TREES:-/usr/include}; do
        by_banyan "$tree"
        is_same "$tree"
        echo "$tree: no difference in $(find "$tree" | wc -l) entries, $(find "$tree" -type l | wc -l) of them symbolic links"
    done
}

for name in "${cases[@]}"; do
    "run_$name"
    drop_hosts
done
exit "$missed"
