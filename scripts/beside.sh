#!/usr/bin/env bash
# Source this to run a function beside the rest of a script. Its output follows that of the script, which fails if the
# function fails.
#
#     source scripts/beside.sh; run_beside FUNCTION

run_beside() {
    beside_log=$(mktemp)
    # a job in the background would ignore SIGINT, so that Ctrl-C did not end it
    (trap - INT && "$1") >"$beside_log" 2>&1 &
    beside_job=$!
    trap finish_beside EXIT
}

finish_beside() {
    local status=$?
    wait "$beside_job" || status=$?
    cat "$beside_log" >&2
    rm "$beside_log"
    exit "$status"
}
