# shellcheck shell=bash
# The one way to skip a script on a machine that cannot run it. Sourced.

# skip WHAT: reports that the script needs WHAT, and exits with 77. It fails instead if REQUIRE_TEST_TOOLS is set, as it is in CI.
skip() {
    if [[ -n ${REQUIRE_TEST_TOOLS:-} ]]; then
        echo "FAILED: $0 needs $*, and REQUIRE_TEST_TOOLS forbids skipping it" >&2
        exit 1
    fi
    echo "SKIPPED: $0 needs $*" >&2
    exit 77
}

# needs PROGRAM…: skips the script unless all of these are on the PATH.
needs() {
    local tool
    for tool; do
        command -v "$tool" >/dev/null || skip "$tool"
    done
}
