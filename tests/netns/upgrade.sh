#!/usr/bin/env bash
# Upgrades meshes of the last release one machine at a time, by the steps of docs/UPGRADING.md: a private mesh, an open one
# that stays open, and an open one that gets a key. The two versions must refuse each other clearly, and the mesh must form
# again. Afterwards the files, the retained message, every line of the log and every message for the persistent MQTT sessions
# must be there once, and all nodes must have the revision of a standing transfer that was sent while the mesh was split.
#
#   BANYAN_OLD=PATH tests/netns/upgrade.sh [path to banyan]
#
# Needs root, jq and mosquitto's clients. Exits with 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
[[ -x ${BANYAN_OLD:-} ]] || skip "\$BANYAN_OLD, the program of the last release"
needs jq mosquitto_pub mosquitto_sub
isolate "$@"
unset BANYAN_KEY

new=$(realpath "${1:-target/release/banyan}")
hosts=(1 2 3)
declare -A program

at() { inside "$1" "${program[$1]}" "${@:2}"; }
# start HOST PROGRAM FLAG…: the host's node. Host 1 ships a log, and host 2 collects it.
start() {
    local home=$work/home$1
    program[$1]=$2
    mkdir -p "$home/library" "$home/log"
    at "$1" run --label "h$1" --library "$home/library" --library-accept all --logs "$home/log/*.log" \
        --mqtt 127.0.0.1:1883 "${@:3}" >>"$work/run$1.log" 2>&1 &
    at "$1" wait ready --timeout 20
    [[ $1 != 2 ]] || at 2 subscribe logs/ --output "$home/collected" 2>>"$work/collector.log" &
}
stop() {
    ip netns pids "h$1" | xargs -r kill
    wait_for 30 "host $1 has stopped" is_stopped "$1"
}
names_versions() { { at "$1" doctor || true; } | grep -q 'protocol version [23], this node [23]'; }
is_collected() { cmp -s "$work/home1/log/app.log" "$work"/home2/collected/*app.log*.log; }
has_value() { [[ $(at "$1" listen config/mode --once) == 'config/mode fast' ]]; }
has_copy() { diff -r -x '.banyan*' "$work/$2" "$work/home$1/library/$2" >/dev/null 2>&1; } # HOST FOLDER
# session HOST FLAG…: connects the host's client to its persistent session.
session() { inside "$1" mosquitto_sub -i "client$1" -c -q 1 -t 'readings/#' "${@:2}"; }
# publish HOST TEXT: publishes 20 numbered messages, and notes them.
publish() { seq -f "$2 %g" 20 | tee -a "$work/published" | inside "$1" mosquitto_pub -q 1 -t "readings/$1" -l; }
has_messages() {
    session "$1" -W 2 >>"$work/home$1/received" 2>/dev/null || true
    cmp -s <(sort "$work/published") <(sort "$work/home$1/received")
}

# upgrade NAME FLAGS_BEFORE FLAGS_AFTER
upgrade() {
    local before after host writer said
    read -ra before <<<"$2"
    read -ra after <<<"$3"
    rm -rf "$work"/home? "$work/published"
    echo 1 >"$work/model/revision"
    for host in "${hosts[@]}"; do start "$host" "$BANYAN_OLD" "${before[@]}"; done
    for host in "${hosts[@]}"; do at "$host" wait peers=2 --timeout 30; done
    seq 100 >"$work/home1/log/app.log"
    at 1 send "$work/dataset" >/dev/null 2>&1
    at 1 send "$work/model" --standing >/dev/null 2>&1
    at 3 put config/mode fast --retain
    for host in "${hosts[@]}"; do session "$host" -E; done
    # A subscription takes a moment to reach the other nodes.
    sleep 2
    for host in "${hosts[@]}"; do publish "$host" "before, on $host:"; done
    wait_for 30 "the old version has collected the log" is_collected

    for host in "${hosts[@]}"; do
        stop "$host"
        seq "${host}01" "${host}99" >>"$work/home1/log/app.log"
        if [[ -z $2 ]]; then
            ! said=$(inside "$host" timeout 20 "$new" run 2>&1) || fail "$1: a node has started without a key"
            [[ $said == *--join*--key-file*--open* ]] || fail "$1: without the upgrade step, the node says: $said"
        fi
        start "$host" "$new" "${after[@]}"
        # With different keys, the nodes do not get as far as their versions.
        if [[ $host == 1 && ($2 == "$3" || $3 == --open) ]]; then
            wait_for 60 "the new version names both versions" names_versions 1
            wait_for 60 "the old version names both versions" names_versions 2
        fi
        if [[ $host == 2 ]]; then
            at 1 wait peers=1 --timeout 60
            echo 2 >"$work/model/revision"
            # Host 3 is still on the other side, which the exit code may report.
            at 1 send "$work/model" --standing >>"$work/send.log" 2>&1 || (($? == 9))
        fi
        for writer in "${hosts[@]}"; do publish "$writer" "after the upgrade of $host, on $writer:"; done
    done

    for host in "${hosts[@]}"; do at "$host" wait peers=2 --timeout 60; done
    wait_for 60 "every line is there once" is_collected
    wait_for 30 "the retained message is there" has_value 1
    for host in 2 3; do
        has_copy "$host" dataset || fail "$1: host $host has lost files"
        wait_for 60 "host $host has the new revision" has_copy "$host" model
    done
    for host in "${hosts[@]}"; do wait_for 60 "the session on host $host has every message once" has_messages "$host"; done
    for host in "${hosts[@]}"; do stop "$host"; done
    say "$1: the mesh has formed again, and nothing is lost"
}

for host in "${hosts[@]}"; do add_host "$host"; done
mkdir "$work/dataset" "$work/model"
head -c 1M /dev/urandom >"$work/model/weights"
head -c 1M /dev/urandom >"$work/dataset/samples"
"$new" key new "$work/mesh.key"
upgrade "a private mesh" "--key-file $work/mesh.key" "--key-file $work/mesh.key"
upgrade "an open mesh that stays open" "" --open
upgrade "an open mesh that gets a key" "" "--key-file $work/mesh.key"
