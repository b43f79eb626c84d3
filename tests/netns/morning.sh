#!/usr/bin/env bash
# A morning in a lab, with the commands of the README: a desk sends to twelve machines. Two are off, one has a full disk,
# and the sender is interrupted once. Prints every command with all that it says, and checks the outcome.
#
#   tests/netns/morning.sh [path to banyan]
#
# MB is the size of the disk image (default: 24). Needs root and iproute2; exits 77 where it may not make namespaces.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
mb=${MB:-24} desk=20 full=7 off=(4 11) pcs=({1..12})
declare -A node

name_of() { if (($1 == desk)); then echo desk; else printf 'pc-%02d\n' "$1"; fi; }

switch_on() { # host
    local home=$work/home$1 flags=()
    (($1 == desk)) || flags=(--library "$home/library" --library-accept all --library-inbox "$home/inbox")
    inside "$1" unshare --uts sh -c 'echo "$0" >/proc/sys/kernel/hostname && exec "$@"' "$(name_of "$1")" \
        "$banyan" run "${flags[@]}" >>"$work/$(name_of "$1").log" 2>&1 &
    node[$1]=$!
}

switch_off() { # host…
    local host
    for host; do ip netns pids "h$host" | xargs -r kill; done
    for host; do wait_for_exit 30 "$(name_of "$host")" "${node[$host]}"; done
}

# typed CODE WORD…: runs `banyan WORD…` at the desk, and expects that exit code. With $stop_when, presses Ctrl-C once that succeeds.
typed() {
    local code=0 running
    printf '\n$ banyan %s\n' "${*:2}"
    inside $desk sh -c 'echo $$ >"$0" && exec "$@"' "$work/pid" "$banyan" "${@:2}" >"$work/said" 2>&1 &
    running=$!
    if [[ -n ${stop_when:-} ]]; then
        wait_for 60 "the moment for Ctrl-C" "$stop_when"
        kill -INT "$(<"$work/pid")"
    fi
    wait_for 180 "the command to end" has_ended $running
    wait $running || code=$?
    sed "s|$work/home[0-9]*|~|g" "$work/said"
    echo "(exit code $code)"
    ((code == $1)) || fail "the exit code should be $1"
}

says() { grep -qE "$1" "$work/said" || fail "it does not say: $1"; }
lines_with() { [[ $(grep -c "$1" "$work/said") == "$2" ]] || fail "there should be $2 lines with: $1"; }
note() { printf '\n# %s\n' "$*"; }
meet() { inside $desk "$banyan" wait "peers=$1" --timeout 60 >/dev/null 2>&1 || fail "the desk does not meet $1 machines"; }
received() { inside "$1" cat /sys/class/net/eth0/statistics/rx_bytes; }
has_half() { (($(received 1) - before > mb * 500000)); }
has_image() { cmp -s disk.img "$work/home$1/inbox/disk.img"; }
has_ended_job() { inside $desk "$banyan" library jobs "$1" | grep -qE '^state +done'; }

for host in "${pcs[@]}" $desk; do
    add_host "$host"
    limit_link "$host" 100mbit
    mkdir -m 700 "$work/home$host"
    ((host != full)) || mount -t tmpfs -o "size=$((2 * mb))m,mode=700" tmpfs "$work/home$host"
    mkdir "$work/home$host/"{library,inbox}
done
head -c $((mb * 3 / 2))M /dev/zero >"$work/home$full/holiday.mp4"
cd "$work/home$desk"
echo welcome >welcome.txt
head -c "${mb}M" /dev/urandom >disk.img
mkdir -p exercise/{bin,data}
echo 'print("your turn")' >exercise/main.py
ln -s ../main.py exercise/bin/run

note "Yesterday all twelve were on."
for host in $desk "${pcs[@]}"; do switch_on "$host"; done
meet 12
typed 0 send welcome.txt
lines_with 'has it' 12
switch_off $desk "${pcs[@]}"

note "This morning pc-04 and pc-11 are off, and the disk of pc-07 is nearly full. Half way, Ctrl-C."
for host in $desk "${pcs[@]}"; do [[ " ${off[*]} " == *" $host "* ]] || switch_on "$host"; done
meet 10
before=$(received 1)
stop_when=has_half typed 9 send disk.img --rate $((mb / 6))M
says 'interrupted'
says '^pc-01 +has .* of it'
! has_image 1 || fail "pc-01 has the image too early"

note "The same again goes on where it was."
before=$(received 1)
typed 9 send disk.img
lines_with 'has it' 9
for line in '^pc-04 +is gone' '^pc-11 +is gone' '^pc-07 +failed: it needs'; do says "$line"; done
note "pc-01 has received $((($(received 1) - before) / 10 ** 6)) MB more, of $mb MiB."
(($(received 1) - before < mb * 900000)) || fail "the sending has started over"

note "A folder for two of them. A pupil works in it, and it is sent again."
typed 0 send exercise --to pc-01,pc-02
echo 'print("solved")' >"$work/home1/library/exercise/main.py"
typed 0 send exercise --to pc-01,pc-02
grep -q solved "$work/home1/library/exercise/main.py.old" || fail "the pupil's work is lost"
[[ -L $work/home2/library/exercise/bin/run && ! -e $work/home3/library/exercise ]] || fail "the folder is not where it was meant"

note "A mistyped name."
typed 9 send exercise --to pc-01,pc-2

note "Somebody makes room on pc-07. The image is to reach the others when they come on."
rm "$work/home$full/holiday.mp4"
typed 0 send disk.img --to pc-04,pc-07,pc-11 --keep-offering 8h --detach
job=$(grep -oE '[0-9]+' "$work/said" | head -n 1)
wait_for 60 "pc-07 to have the image" has_image $full
typed 0 library jobs "$job"
note "pc-04 and pc-11 are switched on."
for host in "${off[@]}"; do switch_on "$host"; done
wait_for 120 "the job to end" has_ended_job "$job"
typed 0 library jobs "$job"

note "Does everybody have it?"
typed 0 send disk.img
lines_with 'has it' 12
for host in "${pcs[@]}"; do has_image "$host" || fail "$(name_of "$host") has something else"; done
note "All twelve have the same image."
