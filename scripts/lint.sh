#!/usr/bin/env bash
# Run all checks that need no test program, the fastest first.
set -euo pipefail

stage=scripts/stage.sh
# lints need no machine code, so a stand-in for nvcc is enough
standin=$PWD/deploy/cuda/nvcc-standin

$stage format cargo fmt --all --check
$stage "lints of shell and Python code" scripts/lint-scripts.sh
$stage "names in rules, dashboards and the chart" python3 tests/deploy/test_names.py
$stage "links of the manual" scripts/docs.sh site
$stage "bans, licenses and sources" scripts/cargo-deny.sh --log-level error check bans licenses sources
NVCC=$standin $stage clippy cargo clippy --workspace --all-targets --all-features -- -D warnings
RUSTDOCFLAGS="-D warnings" NVCC=$standin $stage rustdoc cargo doc --workspace --all-features --no-deps --document-private-items
# code that only CUDA or the research commands use must not be dead code without them
$stage "clippy without optional features" cargo clippy --workspace --all-targets --no-default-features -- -D warnings

if ! nvcc=$(deploy/cuda/tree.sh target/cuda); then
    echo "==> THE CUDA KERNELS ARE NOT COMPILED HERE: there is no nvcc (see above)" >&2
    nvcc=$standin
fi
export NVCC_APPEND_FLAGS="-isystem \"$PWD/tests/gpu/new-glibc\""
# as `make cuda` builds it, without what trials and tests add
NVCC=$nvcc $stage "nvcc, and clippy of the GPU code" cargo clippy --package model --features cuda -- -D warnings
[ "$nvcc" = "$standin" ] || $stage "PTX, if the kernels have changed" scripts/test-ptx.sh --if-changed
