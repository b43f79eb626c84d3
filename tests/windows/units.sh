#!/usr/bin/env bash
# The unit tests of the node (library, file store, local API and the rest), built for Windows, under Wine.
#
#   .ci/cross test windows && tests/windows/units.sh [filter…]
#
# Leaves out what Wine 8 lacks, each with its reason. Exits 77 where there is no Wine.
set -euo pipefail
cd "$(dirname "$0")/../.."
source tests/kit/skip.sh
source tests/windows/wine.sh
[[ -n $wine ]] || skip Wine
work=$(mktemp -d)
export WINEPREFIX=$work/wine
trap 'end_wine; rm -rf "$work"' EXIT

lacks=(
    # QUIC: the socket options that it needs.
    host::tests::admission::an_invitation_brings_the_key_as_often_as_it_says
    host::tests::admission::both_ends_count_another_mesh_that_has_the_same_key
    host::tests::admission::members_link_and_others_are_refused_and_counted
    host::tests::links::a_dropped_or_stopped_host_is_noticed
    host::tests::links::another_peer_at_the_address_is_refused
    host::tests::links::dialling_oneself_is_recognised
    host::tests::links::tcp_is_preferred_to_quic
    host::tests::links::two_hosts_link_over_quic
    host::tests::revocation::every_connection_of_a_removed_key_ends_and_those_of_members_go_on
    # Links that the file functions of Windows take for links.
    fs_store::tests::links_within_a_package_are_taken_for_what_they_lead_to
    fs_store::tests::no_operation_follows_a_link
    # A file that is removed while it is open is gone at once.
    fs_store::tests::real_disk_keeps_the_contract
    # A folder that one program has opened is kept from others.
    fs_store::tests::one_process_at_a_time_holds_a_library
    # What was written to a pipe is read after the writer has closed it. Not known of a real Windows.
    platform::windows::local::tests::one_node_answers_on_a_path_however_it_is_written
    # Not Wine's fault: these make names, file modes and archives that only Unix can make.
    fs_store::tests::names_that_only_windows_cannot_hold_stay_part_of_a_package
    library::packages::root::tests::package_that_cannot_be_read_for_a_while_keeps_its_hashes
    unpack::tests::zip_is_unpacked
)
code=0
for crate in banyan_{library,system,transport,files,runtime,broker,video,api,node}; do
    exe=$(ls -t target/windows/x86_64-pc-windows-gnu/debug/deps/"$crate"-*.exe | head -n 1)
    prepare_exe "$exe" "$work/$crate"
    "$wine" "$work/$crate/$(basename "$exe")" --test-threads 4 "${lacks[@]/#/--skip=}" "$@" || code=1
done
exit "$code"
