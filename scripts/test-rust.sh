#!/usr/bin/env bash
# Run the Rust tests of a suite with nextest, or with `cargo test` where that is missing. scripts/test.sh calls this.
#
#     scripts/test-rust.sh SUITE "FLAGS THAT SELECT TARGETS" [FILTER...]
set -euo pipefail

SLOW_MODULES='^(cluster|gpu)::|(^|::)(slow|timed)::'

suite=$1
read -ra targets <<<"$2"
shift 2
# many tests wait for processes or timers
threads=$(($(nproc 2>/dev/null || sysctl -n hw.ncpu) + 2))

# The modules that no suite runs. `released_program` belongs to `make test-upgrade`. `timed` needs an idle machine, so
# it runs only at full depth and if a filter selects it.
if [ "${TEST_DEPTH:-quick}" = quick ]; then
    other_modules='::(released_program|full_depth|timed)::'
elif [ $# -eq 0 ]; then
    other_modules='::(released_program|timed)::'
else
    other_modules='::released_program::'
fi

# property tests take the same cases in each run, so that a failure comes from a change; elsewhere the cases are random
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}"

with_nextest() {
    local tests="package(simulation) | test(/$SLOW_MODULES/)" mode=--test-threads=$threads
    local junit=target/nextest/default/junit.xml status=0
    case $suite in
        quick) tests="not ($tests)" ;;
        cluster) tests="$tests | package(ops)" ;;
        all) tests='all()' ;;
    esac
    [ -z "${SHOW_OUTPUT:-}" ] || mode=--no-capture

    rm -f $junit
    scripts/dev-cargo.sh "nextest run" "${targets[@]}" "$mode" --filterset "($tests) - test(/$other_modules/)" "$@" ||
        status=$?
    [ -z "${REPORT_FOLDER:-}" ] || cp $junit "$REPORT_FOLDER/rust.xml"
    return $status
}

with_cargo() {
    local names selection=(-E '')
    echo "cargo-nextest is not installed, so \`cargo test\` runs the tests, which takes longer" >&2
    case $suite in
        quick) selection=(-vE "$SLOW_MODULES") ;;
        cluster) selection=(-E "$SLOW_MODULES") ;;
    esac
    # cargo cannot limit the number of clusters
    [ "$suite" = quick ] || threads=1

    names=$(scripts/dev-cargo.sh test --quiet "${targets[@]}" -- --list "$@" | sed -n 's/: test$//p')
    if ! names=$(grep "${selection[@]}" <<<"$names" | grep -vE "^$|$other_modules"); then
        [ "${NEXTEST_NO_TESTS:-}" != pass ] || return 0
        echo "no test is selected" >&2
        exit 1
    fi
    # shellcheck disable=SC2086 # one argument for each name
    scripts/dev-cargo.sh test --no-fail-fast "${targets[@]}" -- ${SHOW_OUTPUT:+--nocapture} \
        --test-threads $threads --exact $names
}

# only nextest records the times and the output that the report needs
if [ -n "${REPORT_FOLDER:-}" ]; then
    nextest=$(scripts/tool.sh cargo-nextest)
    PATH=$PATH:${nextest%/*}
fi
if cargo nextest --version &>/dev/null; then with_nextest "$@"; else with_cargo "$@"; fi
