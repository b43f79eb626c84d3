#!/usr/bin/env bash
# A short mesh of a node of Linux and one of Windows, which runs under Wine, on the loopback interface.
#
#   .ci/cross build windows && cargo build && tests/windows/mesh.sh [path to banyan] [path to banyan.exe]
#
# Shows, in order: they find each other; a live track and 20 MB without loss reach the other side, both ways; packages
# are fetched and installed, both ways, and keep their id; a second node of the same data is refused; the node leaves;
# the demo repairs its tree; a double click starts a node and opens its page. Needs root and Wine, or exits with 77.
set -euo pipefail
source "$(dirname "$0")/../netns/hosts.sh"
isolate "$@"
cd "$(dirname "$0")/../.."

banyan=$(realpath "${1:-target/debug/banyan}")
exe=$(realpath "${2:-target/windows/x86_64-pc-windows-gnu/debug/banyan.exe}")
source tests/kit/skip.sh
source tests/windows/wine.sh
[[ -n $wine ]] || skip Wine
needs jq
export WINEPREFIX=${BANYAN_WINEPREFIX:-$work/wine}

prepare_exe "$exe" "$work/bin"

# Each node by its system: `linux status`, `windows status`.
run_linux() { "$banyan" "$@"; }
run_windows() { "$wine" "$work/bin/banyan.exe" "$@"; }
at() { local on=$1; shift; "run_$on" "$@" --socket "$work/$on.sock"; }
linux() { at linux "$@"; }
windows() { at windows "$@"; }
start() {
    local on=$1
    shift
    mkdir -p "$work/$on"
    at "$on" run --mesh "windows$$" --label "$on" --open --no-mdns --data-dir "$work/$on.state" --library "$work/$on" \
        --listen /ip4/127.0.0.1/tcp/0 "$@" >>"$work/$on.log" 2>&1 &
    started=$!
    wait_for 60 "the node on $on answers" eval "$on status >/dev/null 2>&1"
}
knows_peer() { [[ $("$1" status --format json | jq .data.links) == 1 ]]; }
lists() { "$1" library list "$2" --format json | jq -e --arg here "$3" '[.data.titles[].versions[] | select((.here // "") == $here)] | length == 1' >/dev/null; }
package() { "$1" library list "$2" --format json | jq -r '[.data.titles[].versions[].package] | unique | join(" ")'; }

say "the first start of Wine takes a while"
run_windows version
start linux
address=$(linux status --format json | jq -r '.data.addresses[0]')
start windows --bootstrap "$address"
wait_for 20 "they are linked" eval 'knows_peer linux && knows_peer windows'
say "linked"

head -c 20000000 /dev/urandom >"$work/data"
for from in linux windows; do
    to=$([[ $from == linux ]] && echo windows || echo linux)
    "$to" subscribe "lines/$from" --framing lines --timeout 60 >"$work/lines" &
    reader=$!
    { sleep 3; seq 100; } | "$from" publish "lines/$from" --framing lines --mode live
    wait "$reader" || fail "lines from $from"
    [[ $(tr -d '\r' <"$work/lines" | tail -n 1) == 100 ]] || fail "the last line from $from"
    "$to" subscribe "data/$from" --from oldest --timeout 60 >"$work/copy" &
    reader=$!
    sleep 3
    "$from" publish "data/$from" --mode reliable <"$work/data"
    wait "$reader" || fail "data from $from"
    cmp "$work/data" "$work/copy" || fail "the data from $from is another"
    say "tracks from $from to $to"
done

for from in linux windows; do
    to=$([[ $from == linux ]] && echo windows || echo linux)
    mkdir -p "$work/$from/tools-$from/bin"
    head -c 5000000 /dev/urandom >"$work/$from/tools-$from/bin/tool"
    chmod +x "$work/$from/tools-$from/bin/tool"
    echo version=1 >"$work/$from/tools-$from/version.ini"
    wait_for 30 "$to sees the package of $from" eval "lists $to tools-$from ''"
    before=$(package "$to" "tools-$from")
    "$to" library install "tools-$from"
    cmp "$work/$from/tools-$from/bin/tool" "$work/$to/tools-$from/local/bin/tool" || fail "what was installed is another"
    touch "$work/$to/tools-$from/version.ini"
    sleep 5
    [[ $(package "$from" "tools-$from") == "$before" ]] || fail "the package has another id on $to"
    "$to" library verify "tools-$from"
    say "a package from $from to $to"
done
echo version=2 >"$work/linux/tools-linux/version.ini"
wait_for 30 "the new version is seen" eval "lists windows tools-linux ''"
windows library update tools-linux
windows library uninstall tools-linux
windows library remove tools-linux
[[ ! -e $work/windows/tools-linux ]] || fail "the package is still there"
say "updated and removed"

echo 'version=1' >"$work/what.ini"
mkdir "$work/linux/odd"
echo x >"$work/linux/odd/what?"
mv "$work/what.ini" "$work/linux/odd/version.ini"
wait_for 30 "the package with an odd name is seen" eval "lists windows odd ''"
windows library get odd 2>"$work/odd" && fail "a name that Windows cannot hold was taken"
grep -q 'cannot hold the name of what?' "$work/odd" || fail "it is not said which name it is: $(cat "$work/odd")"

code=0
at windows run --no-mdns --data-dir "$work/other.state" >/dev/null 2>"$work/second" || code=$?
((code == 7)) || fail "a second node at the same place ended with $code: $(cat "$work/second")"
timeout 20 "$wine" "$work/bin/banyan.exe" leave --socket "$work/windows.sock" || fail "the node did not leave properly"
wait "$started" || fail "the node did not end properly"
say "left"

run_windows demo --nodes 4 --kill 1 --seconds 5

# Wine's own Explorer starts the program, as at a double click. The browser is a program that notes its address.
x86_64-w64-mingw32-gcc -x c -o "$work/bin/browser.exe" - <<C
#include <stdio.h>
int main(int count, char **words) { return fputs(words[1], fopen("$work/address", "w")) < 0; }
C
BROWSER=browser.exe "$wine" explorer /desktop=click "$work/bin/banyan.exe" >"$work/clicked.log" 2>&1 &
wait_for 60 "the browser is started" test -s "$work/address"
[[ $(curl -sf "$(<"$work/address")") == *'<title>'* ]] || fail "there is no page at $(<"$work/address")"
run_windows leave
say "a double click starts a node and opens its page"
say "all passed"
