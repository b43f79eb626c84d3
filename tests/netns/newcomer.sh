#!/usr/bin/env bash
# A newcomer with three machines: follows the README's examples of files and logs to the letter, in fresh network
# namespaces on one LAN. Fails unless both work within a minute, starting from nothing but the binary. A stranger follows
# the README on a fourth machine of that LAN, and must get nothing, give nothing, and cause no alarm.
#
#   tests/netns/newcomer.sh [path to banyan]
#
# The commands are read from the README. Needs root (or CAP_NET_ADMIN and CAP_SYS_ADMIN) and iproute2. Exits
# 77 where it may not make namespaces. Touches only namespaces that it made itself.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
needs jq script
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
readme=$(dirname "$0")/../../README.md
limit_s=60
a=1 b=2 c=3 stranger=4

# A terminal of the newcomer on a machine, in the background: typed MACHINE NAME COMMAND
typed() {
    local home=$work/home${!1}
    say "machine ${1^}: $3"
    inside "${!1}" env -i PATH="$work/bin:/usr/bin:/bin" HOME="$home" XDG_RUNTIME_DIR="$home" SHELL=/bin/bash NO_COLOR=1 \
        unshare --uts script -qefc "hostname $1 && cd && $3" /dev/null </dev/null >"$work/$1.$2.log" 2>&1 &
}

# A command of the README: the first line of its examples that contains this text.
command_of() {
    local line
    line=$(sed -n '/^## Three examples/,/^## /p' "$readme" | grep -m1 -F "$1") || fail "the README does not say: $1"
    printf '%s\n' "$line"
}

run=$(command_of 'banyan run')
send=$(command_of 'banyan send')
logs=$(command_of 'banyan run --logs')
subscribe=$(command_of 'banyan subscribe')

for host in $a $b $c $stranger; do add_host $host; done
# Nothing but the binary.
install -D "$banyan" "$work/bin/banyan"
start=${EPOCHREALTIME/[.,]/}
typed a run "$run"
node_a=$!
typed stranger run "$run"
wait_for $limit_s "machine A prints the option" grep -q 'Later' "$work/a.run.log"
join=$(grep -oE -- '--join bnyi\w+' "$work/a.run.log")
typed b run "$run $join"
typed c run "$run $join"
wait_for $limit_s "machine A knows the others" inside $a "$banyan" wait peers=2 --timeout 1
typed stranger subscribe "$subscribe"

mkdir "$work/home$a/dataset"
head -c 3M /dev/urandom >"$work/home$a/dataset/samples.bin"
typed a send "$send"
wait $! || fail "$send: $(cat "$work/a.send.log")"
for host in $b $c; do
    diff -r -x '.banyan*' "$work/home$a/dataset" "$work/home$host/library/dataset" || fail "the folder differs on host $host"
done

# The README adds an option to the first command. This machine's logs are in the newcomer's home.
mkdir "$work/home$a/log"
seq 5 >"$work/home$a/log/access.log"
option=${logs#banyan run}
ip netns pids "h$a" | xargs kill
wait "$node_a" || true
typed a logs "$run${option/\/var\/log\/nginx/$work/home$a/log}"
typed b subscribe "$subscribe"
is_collected() { cmp -s "$work/home$a/log/access.log" "$work/home$b"/collected/*access.log.log; }
wait_for $limit_s "the log is on machine B" is_collected

took_ms=$(((${EPOCHREALTIME/[.,]/} - start) / 1000))
((took_ms < limit_s * 1000)) || fail "it took $took_ms ms"
echo "the folder and the log are on the second machine after $took_ms ms, $limit_s s allowed (typing not counted)"

mkdir "$work/home$stranger/dataset"
echo theirs >"$work/home$stranger/dataset/photo"
typed stranger send "$send"
! wait $! || fail "the stranger's send has succeeded"
wait_for $limit_s "the stranger is told how to join" grep -q 'banyan join' "$work/stranger.run.log"
[[ -z $(find "$work"/home[123]/library -name photo) ]] || fail "the stranger's file has arrived"
[[ -z $(find "$work/home$stranger" -name samples.bin -o -name '*access*') ]] || fail "the stranger has our files"
for host in $a $b $c $stranger; do
    problems=$(inside $host "$banyan" status --format json | jq -c '[.data.problem_list[]?]')
    [[ $problems == '[]' ]] || fail "host $host reports $problems"
done
echo "the stranger has nothing of ours, and no node reports it"
