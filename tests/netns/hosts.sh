# shellcheck shell=bash
# Hosts on a LAN of their own, for the scripts that source this file. Needs root, util-linux and iproute2.
# Host N is the network namespace hN with the address 10.78.0.N; its cable is plugged into portN of a bridge.

source "$(dirname "${BASH_SOURCE[0]}")/../kit/skip.sh"
source "$(dirname "${BASH_SOURCE[0]}")/../kit/wait_for.sh"

say() { printf '%s  %s\n' "$(date +%T)" "$*"; }
fail() { say "FAILED: $*" >&2; tail -n 5 "$work"/*.log >&2 || true; exit 1; }

# isolate ARGUMENT…: runs the script again in namespaces of its own for the network, mounts and processes, with the
# folder $work in memory. Whatever it starts or makes there ends with it. Skips it where that is not allowed.
# Ctrl-C and SIGKILL end such a script; other signals do only if they are sent to its process group.
isolate() {
    local apart=(unshare --net --mount --pid --fork --kill-child --mount-proc)
    if [[ -z ${BANYAN_TEST_INSIDE:-} ]]; then
        "${apart[@]}" true 2>/dev/null || skip "root, to make network namespaces"
        needs ip tc
        BANYAN_TEST_INSIDE=1 exec "${apart[@]}" bash "$0" "$@"
    fi
    unset BANYAN_TEST_INSIDE http_proxy https_proxy all_proxy HTTP_PROXY HTTPS_PROXY ALL_PROXY
    # Each host has its own home folder, so its nodes get their key from here.
    export BANYAN_KEY=bnyk2jig8VuiQDimPMuf5WF6zoxqHtN53mcZXS5ZKh48tinuCRbU25
    # The first process of a namespace gets only the signals that it asks for.
    trap 'exit 130' INT TERM
    work=/run/banyan-test
    mkdir -p /run/netns "$work"
    mount -t tmpfs tmpfs /run/netns
    mount -t tmpfs -o mode=755 tmpfs "$work"
    ip link set lo up
    add_bridge switch
}

add_bridge() { ip link add name "$1" up type bridge; }

# add_host HOST [BRIDGE]
add_host() {
    ip netns add "h$1"
    ip link add "port$1" type veth peer name eth0 netns "h$1"
    ip link set "port$1" master "${2:-switch}" up
    ip -n "h$1" address add "10.78.0.$1/24" brd + dev eth0
    ip -n "h$1" link set lo up
    ip -n "h$1" link set eth0 up
    ip -n "h$1" route add default dev eth0
}

# limit_up, limit_down, limit_link HOST RATE: holds what a host sends, gets, or both, to a rate such as 100mbit.
# After a pause a link passes $burst at once. Scripts that measure delay set it to 1 ms of the rate or 4kb, as on a wire.
limit_up() { tc -n "h$1" qdisc replace dev eth0 root tbf rate "$2" burst "${burst:-64kb}" latency "${queue:-50ms}"; }
limit_down() { tc qdisc replace dev "port$1" root tbf rate "$2" burst "${burst:-64kb}" latency "${queue:-50ms}"; }
limit_link() { limit_up "$@" && limit_down "$@"; }

# use_cubic HOST: gives a host the congestion control that most systems have.
use_cubic() { ip -n "h$1" route replace 10.78.0.0/24 dev eth0 congctl cubic; }

# inside HOST COMMAND…: runs it on that host, which has a home folder of its own.
inside() {
    [[ -d $work/home$1 ]] || mkdir -pm 700 "$work/home$1"
    HOME=$work/home$1 XDG_RUNTIME_DIR=$work/home$1 ip netns exec "h$1" "${@:2}"
}

# kill_host HOST: ends all of its processes without a warning.
kill_host() { ip netns pids "h$1" | xargs -r kill -9 2>/dev/null || true; }

# is_stopped HOST: whether all of its processes have ended.
is_stopped() { [[ -z $(ip netns pids "h$1") ]]; }

remove_host() {
    kill_host "$1"
    ip link del "port$1"
    ip netns del "h$1"
}
