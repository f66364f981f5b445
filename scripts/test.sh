#!/usr/bin/env bash
# Run all checks, the fastest first. The tests come last, so that their summary ends the output.
set -euo pipefail

stage=scripts/stage.sh
# property tests take the same cases in each run, so that a failure comes from a change; elsewhere the cases are random
export PROPTEST_RNG_SEED="${PROPTEST_RNG_SEED:-1}"

$stage format cargo fmt --all --check
$stage "lints of shell and Python code" scripts/lint-scripts.sh
$stage "names in rules, dashboards and the chart" python3 tests/deploy/test_names.py
$stage "bans, licenses and sources" scripts/cargo-deny.sh --log-level error check bans licenses sources
# lints need no machine code, so a stand-in for nvcc is enough
standin=$PWD/deploy/cuda/nvcc-standin
NVCC=$standin $stage clippy make --no-print-directory check-cuda
RUSTDOCFLAGS="-D warnings" NVCC=$standin $stage rustdoc cargo doc --workspace --all-features --no-deps --document-private-items
# code that only CUDA or the research commands use must not be dead code without them
$stage "clippy without optional features" cargo clippy --workspace --all-targets --no-default-features -- -D warnings
# includes the GPU code, which runs with fakes of NVIDIA's libraries: tests/gpu/fake
if ! NVCC=$(deploy/cuda/tree.sh target/cuda); then
    echo "==> THE CUDA KERNELS ARE NOT COMPILED HERE: there is no nvcc (see above), a stand-in does for the rest" >&2
    NVCC=$standin
fi
export NVCC
$stage build cargo test --workspace --features tests/cuda --lib --bins --tests --no-run
$stage "examples in the documentation" cargo test --workspace --features tests/cuda --doc
[ "$NVCC" = "$standin" ] || $stage "PTX, if the kernels have changed" scripts/test-ptx.sh --if-changed

tests=(cargo test --no-fail-fast --workspace --features tests/cuda)
integration=("${tests[@]}" --test tests)
# these measure speed, so nothing runs beside them
speed=(cluster::{deadlines,fairness}:: gpu::ranks_add_up_one_part)
# these mostly wait, for processes and for each other, so unit tests run beside them
clusters=(cluster::{bad_input,check,faults,same_bits,secured,tenants}::)
mapfile -t others < <(printf -- '--skip\n%s\n' "${speed[@]}" "${clusters[@]}")
# the other integration tests wait a little, for processes that start
cores=$(nproc 2>/dev/null || sysctl -n hw.ncpu)

status=0
$stage "tests of speed" "${integration[@]}" -- "${speed[@]}" || status=1
log=$(mktemp)
set -m # a process group of its own, which ends with this script
$stage "tests of clusters" "${integration[@]}" -- "${clusters[@]}" &>"$log" &
beside=$!
set +m
trap 'kill -- "-$beside" 2>/dev/null || true; rm "$log"' EXIT
trap 'exit 1' INT TERM
$stage "unit tests" "${tests[@]}" --lib --bins || status=1
wait "$beside" || status=1
$stage "other tests" "${integration[@]}" -- --test-threads $((cores + 2)) "${others[@]}" || status=1
cat "$log"
[ $status -eq 0 ] || echo "==> some tests have failed: see above" >&2
exit $status
