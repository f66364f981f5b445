#!/usr/bin/env bash
# Run all checks that need no test program.
set -euo pipefail

source scripts/beside.sh
source scripts/bytecode.sh
stage=scripts/stage.sh
unset CRATE # it narrows only `make test`
# lints need no machine code, so a stand-in for nvcc is enough
standin=$PWD/deploy/cuda/nvcc-standin

lint_without_compiler() {
    $stage "lints of shell and Python code" scripts/lint-scripts.sh
    $stage "the site of the manual" scripts/docs.sh site
    deny=$(scripts/tool.sh cargo-deny)
    $stage "bans, licenses and sources" "$deny" --workspace --log-level error check bans licenses sources
    actionlint=$(scripts/tool.sh actionlint)
    $stage workflows "$actionlint"
}

is_quick() { [ "${TEST_DEPTH:-quick}" = quick ]; }

# Builds the tests with clippy as the compiler. `-D warnings` would keep them from running, so this reads the output.
lint_while_building() {
    local log=target/clippy.log
    mkdir -p target
    $stage "build, with clippy" scripts/dev-cargo.sh build --all-targets --color never 2>&1 | tee $log >&2
    if grep -E '^warning: .* generated [0-9]+ warning' $log >&2; then
        echo "clippy has warnings: \`make check\` shows them again" >&2
        return 1
    fi
}

# Each of these compiles another variant of the workspace.
lint_other_builds() {
    RUSTDOCFLAGS="-D warnings" $stage rustdoc scripts/dev-cargo.sh doc --no-deps --document-private-items
    # code that only CUDA or the research commands use must not be dead code without them
    $stage "clippy without optional features" cargo clippy --workspace --all-targets --no-default-features -- -D warnings
}

lint_kernels() {
    local nvcc
    if ! nvcc=$(deploy/cuda/tree.sh target/cuda); then
        echo "==> THE CUDA KERNELS ARE NOT COMPILED HERE: there is no nvcc (see above)" >&2
        nvcc=$standin
    fi
    export NVCC_APPEND_FLAGS="-isystem \"$PWD/tests/gpu/new-glibc\""
    # as `make cuda` builds it, without what trials and tests add
    NVCC=$nvcc $stage "nvcc, and clippy of the GPU code" cargo clippy --package model --features cuda -- -D warnings
}

# these mostly download or use one core, so they run beside the compiler
run_beside lint_without_compiler

if [[ ${RUSTC_WORKSPACE_WRAPPER:-} == *clippy-driver ]]; then
    lint_while_building
else
    $stage clippy scripts/dev-cargo.sh clippy --all-targets -- -D warnings
fi
is_quick || lint_other_builds
lint_kernels
