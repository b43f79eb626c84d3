#!/usr/bin/env bash
# A newcomer with two machines: follows the README's "Two machines, two terminals" to the letter, in two
# fresh network namespaces on one LAN, and times it, from nothing but the binary to bytes that
# stream on the second machine. It fails if that takes longer than a minute.
#
#   tests/netns/newcomer.sh [path to banyan]
#
# The commands are read from the README. Needs root (or CAP_NET_ADMIN and CAP_SYS_ADMIN) and iproute2. Exits
# 77 where it may not make namespaces. Touches only namespaces that it made itself.
set -euo pipefail
source "$(dirname "$0")/hosts.sh"
isolate "$@"

banyan=$(realpath "${1:-target/release/banyan}")
readme=$(dirname "$0")/../../README.md
limit_s=60
a=1 b=2

# A shell of the newcomer on a machine, in the background: typed MACHINE NAME COMMAND
typed() {
    local home=$work/home${!1}
    say "machine ${1^}: $3"
    inside "${!1}" env -i PATH="$work/bin:/usr/bin:/bin" HOME="$home" XDG_RUNTIME_DIR="$home" bash -c "$3" \
        >"$work/$1.$2.out" 2>"$work/$1.$2.log" &
}

# The commands of the README: those that begin so, in its section on two machines.
command_of() {
    local line
    line=$(sed -n '/^## Two machines/,/^## /p' "$readme" | grep -m1 -F "$1") || fail "the README does not say: $1"
    printf '%s\n' "$line"
}

run=$(command_of 'banyan run')
publish=$(command_of '| banyan publish demo/clock')
subscribe=$(command_of 'banyan subscribe demo/clock')

add_host $a
add_host $b
# Nothing but the binary.
install -D "$banyan" "$work/bin/banyan"
start=${EPOCHREALTIME/[.,]/}
typed a run "$run"
typed b run "$run"
wait_for $limit_s "machine A says that it runs" grep -q 'banyan publish' "$work/a.run.out"
wait_for $limit_s "machine B says that it runs" grep -q 'banyan subscribe' "$work/b.run.out"
typed a publish "$publish"
typed b subscribe "$subscribe"
wait_for $limit_s "the first line is on machine B" test -s "$work/b.subscribe.out"
streams_ms=$(((${EPOCHREALTIME/[.,]/} - start) / 1000))
((streams_ms < limit_s * 1000)) || fail "it took $streams_ms ms"
wait_for $limit_s "five lines are" bash -c "[[ \$(wc -l <'$work/b.subscribe.out') -ge 5 ]]"
inside $b "$banyan" tree demo/clock
echo "streams on the second machine after $streams_ms ms, $limit_s s allowed (typing not counted)"
