# Polls a command until it succeeds: wait_for SECONDS WHAT COMMAND… Sourced; needs `fail`.
wait_for() {
    local limit=$1 what=$2 start=$SECONDS
    shift 2
    until "$@"; do
        ((SECONDS - start < limit)) || fail "$what (waited $limit s)"
        sleep 0.1
    done
}

# Waits for a background job, which must succeed: wait_for_exit SECONDS WHAT PID
wait_for_exit() {
    wait_for "$1" "$2 to end" has_ended "$3"
    wait "$3" || fail "$2 ended with $?"
}
has_ended() { ! kill -0 "$1" 2>/dev/null; }
