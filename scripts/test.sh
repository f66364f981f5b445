#!/usr/bin/env bash
# Build the tests, and run a suite.
#
#     scripts/test.sh SUITE [FILTER...]      only tests whose names contain a FILTER, if there is one
#
#     quick      the tests that are not in `cluster`
#     cluster    the slow modules and the simulation; without a filter also the manual and the Python client
#     all        both
#
# CRATE builds and runs only the tests of that crate. SHOW_OUTPUT=1 runs one test at a time, and shows what it prints.
# ASSAY_TESTED is the program to test, by default that of this build.
set -euo pipefail

SLOW_MODULES='^(cluster|gpu)::|(^|::)(slow|timed)::'

suite=$1
shift
stage=scripts/stage.sh
# many tests wait for processes or timers
threads=$(($(nproc 2>/dev/null || sysctl -n hw.ncpu) + 2))

fail() { echo "$*" >&2 && exit 2; }

# The modules that no suite runs. `released_program` belongs to `make test-upgrade`, and `timed` needs an idle machine.
case ${TEST_DEPTH:-quick} in
    quick) other_modules='::(released_program|full_depth|timed)::' ;;
    full | fuzz) other_modules='::released_program::' ;;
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

# property tests take the same cases in each run, so that a failure comes from a change; elsewhere the cases are random
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}"
# tests import few modules of the packages that they install
export PIP_COMPILE=0

with_nextest() {
    local tests="package(simulation) | test(/$SLOW_MODULES/)" mode=--test-threads=$threads
    case $suite in
        quick) tests="not ($tests)" ;;
        all) tests='all()' ;;
    esac
    [ -z "${SHOW_OUTPUT:-}" ] || mode=--no-capture
    scripts/dev-cargo.sh "nextest run" "${targets[@]}" "$mode" --filterset "($tests) - test(/$other_modules/)" "$@"
}

with_cargo() {
    local names
    echo "cargo-nextest is not installed, so \`cargo test\` runs the tests, which takes longer" >&2
    names=$(scripts/dev-cargo.sh test --quiet "${targets[@]}" -- --list "$@" | sed -n 's/: test$//p')
    case $suite in
        quick) names=$(grep -vE "$SLOW_MODULES" <<<"$names") ;;
        cluster) names=$(grep -E "$SLOW_MODULES" <<<"$names") ;;
    esac
    names=$(grep -vE "$other_modules" <<<"$names")
    [ -n "$names" ] || fail "no test is selected"
    # cargo cannot limit the number of clusters
    [ "$suite" = quick ] || threads=1
    # shellcheck disable=SC2086 # one argument for each name
    scripts/dev-cargo.sh test --no-fail-fast "${targets[@]}" -- ${SHOW_OUTPUT:+--nocapture} \
        --test-threads $threads --exact $names
}

run_rust_tests() {
    if cargo nextest --version &>/dev/null; then with_nextest "$@"; else with_cargo "$@"; fi
}

if [ -n "${CRATE:-}" ]; then
    $stage build scripts/dev-cargo.sh test --no-run "${targets[@]}"
else
    $stage build scripts/dev-cargo.sh build "${targets[@]}"
fi
if [ "${CRATE:-tests}" = tests ]; then
    ASSAY_TESTED=${ASSAY_TESTED:-$(scripts/binary.sh)}
    export ASSAY_TESTED
fi

run_rust_tests "$@" || exit
if [ "$suite" != quick ] && [ -z "$*${CRATE:-}" ]; then
    $stage "examples in the documentation" scripts/dev-cargo.sh test --quiet --doc
    $stage "the manual" scripts/docs.sh test "$ASSAY_TESTED"
    ASSAY_BINARY=$ASSAY_TESTED $stage "the Python client" scripts/test-python.sh
fi
