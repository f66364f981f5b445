#!/usr/bin/env bash
# Build the binary and the tests, and run one of the two suites.
#
#     scripts/test.sh quick|cluster [FILTER...]      only tests whose names contain a FILTER, if there is one
set -euo pipefail

# the modules of the suite `cluster`; all other tests are quick
SLOW_MODULES='^(cluster|gpu)::|(^|::)(slow|timed)::'
# the modules that neither suite runs: the first belongs to `make test-upgrade`
case ${TEST_DEPTH:-quick} in
    quick) OTHER_MODULES='::(released_program|full_depth)::' ;;
    full | fuzz) OTHER_MODULES='::released_program::' ;;
    *) echo "TEST_DEPTH is $TEST_DEPTH: set it to quick, full or fuzz" >&2 && exit 2 ;;
esac

suite=$1
shift
stage=scripts/stage.sh
targets=(--workspace --features tests/cuda --bins --tests)
# many tests wait for processes or timers
threads=$(($(nproc 2>/dev/null || sysctl -n hw.ncpu) + 2))

# property tests take the same cases in each run, so that a failure comes from a change; elsewhere the cases are random
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}"
# the GPU code runs with the fakes of tests/gpu/fake, which have their own kernels
export NVCC=$PWD/deploy/cuda/nvcc-standin
# tests import few modules of the packages that they install
export PIP_COMPILE=0

with_nextest() {
    local tests="package(simulation) | test(/$SLOW_MODULES/)"
    [ "$suite" = cluster ] || tests="not ($tests)"
    $stage tests cargo nextest run "${targets[@]}" --profile "$suite" --test-threads $threads \
        --filterset "($tests) - test(/$OTHER_MODULES/)" "$@"
}

with_cargo() {
    local names selection=-vE
    echo "cargo-nextest is not installed, so \`cargo test\` runs the tests, which takes longer" >&2
    if [ "$suite" = cluster ]; then
        selection=-E
        threads=1 # cargo cannot tell which tests measure time
    fi
    names=$(cargo test --quiet "${targets[@]}" -- --list "$@" | sed -n 's/: test$//p' |
        grep $selection "$SLOW_MODULES" | grep -vE "$OTHER_MODULES")
    # shellcheck disable=SC2086 # one argument for each name
    $stage tests cargo test --no-fail-fast "${targets[@]}" -- --test-threads $threads --exact $names
}

messages=$($stage build cargo build "${targets[@]}" --message-format json-render-diagnostics)
ASSAY_TESTED=$(sed -n 's|.*"executable":"\([^"]*/assay\)".*|\1|p' <<<"$messages")
export ASSAY_TESTED

if cargo nextest --version &>/dev/null; then with_nextest "$@"; else with_cargo "$@"; fi
if [ "$suite" = cluster ] && [ $# -eq 0 ]; then
    $stage "examples in the documentation" cargo test --quiet --workspace --features tests/cuda --doc
    $stage "the manual" scripts/docs.sh test "$ASSAY_TESTED"
    ASSAY_BINARY=$ASSAY_TESTED $stage "the Python client" scripts/test-python.sh
fi
