#!/usr/bin/env bash
# Build the tests, and run a suite.
#
#     scripts/test.sh SUITE [FILTER...]      only tests whose names contain a FILTER, if there is one
#
#     quick      the tests that are not in `cluster`
#     cluster    the slow modules, the simulation and the unit tests of `ops`; without a filter also the manual
#                and the Python client
#     all        both
#
# CRATE builds and runs only the tests of that crate. SHOW_OUTPUT=1 runs one test at a time, and shows what it prints.
# ASSAY_TESTED is the program to test, by default that of this build.
set -euo pipefail

if [[ ${CI:-} == true && -z ${REPORT_FOLDER:-} ]]; then exec scripts/with-report.sh "$0" "$@"; fi

suite=$1
shift
source scripts/beside.sh
source scripts/bytecode.sh
stage=scripts/stage.sh

fail() { echo "$*" >&2 && exit 2; }

test_manual_and_client() {
    local status=0
    ASSAY_BINARY=$ASSAY_TESTED $stage "the Python client" scripts/test-python.sh || status=1
    $stage "the manual" scripts/docs.sh test "$ASSAY_TESTED" || status=1
    $stage "examples in doc comments" scripts/dev-cargo.sh test --quiet --doc || status=1
    return $status
}

case ${TEST_DEPTH:-quick} in
    quick | full | fuzz) ;;
    *) fail "TEST_DEPTH is $TEST_DEPTH: set it to quick, full or fuzz" ;;
esac
case $suite in
    quick | cluster | all) ;;
    *) fail "SUITE is $suite: set it to quick, cluster or all" ;;
esac
case ${CRATE:-} in
    '') targets=(--bins --tests) ;;
    tests) targets=(--test tests) ;;
    assay) targets=(--bins) ;;
    *) targets=(--lib) ;;
esac
# The tests of `ops` compile all kernels again. Only nextest can add these crates to the suite `cluster`.
if [[ $suite == quick && -z ${CRATE:-} ]] && cargo nextest --version &>/dev/null; then
    targets+=(--exclude ops --exclude simulation)
fi

# On Debian, etcd's package starts a system service. The other crates need only Python, as `make tidy` does.
case ${CRATE:-tests} in
    tests | discovery) scripts/deps.sh build test ;;
    *) scripts/deps.sh build tidy ;;
esac
scripts/deps.sh compare || echo "not all results are compared with Python's" >&2
if [[ $suite != quick && ${CRATE:-tests} == tests && $(id -u) -eq 0 ]]; then
    scripts/deps.sh page || echo "the status page is not tested in a browser" >&2
    scripts/deps.sh hosts || echo "no run under network faults is tested" >&2
fi

if [ -n "${CRATE:-}" ]; then
    $stage build scripts/dev-cargo.sh test --no-run "${targets[@]}"
else
    $stage build scripts/dev-cargo.sh build "${targets[@]}"
fi
if [ "${CRATE:-tests}" = tests ]; then
    ASSAY_TESTED=${ASSAY_TESTED:-$(scripts/binary.sh)}
    export ASSAY_TESTED
fi

if [[ $suite != quick && -z $*${CRATE:-} ]]; then
    run_beside test_manual_and_client
fi
$stage "Rust tests" scripts/test-rust.sh "$suite" "${targets[*]}" "$@"
