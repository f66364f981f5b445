#!/usr/bin/env bash
# Run cargo with the one variant of the build that demos, tests and lints share. Cargo compiles a crate again for each
# set of features, so other flags would cost minutes.
#
#     scripts/dev-cargo.sh COMMAND [FLAG...]      for example `check --all-targets`, or `"nextest run" --tests`
#
# CRATE selects one crate instead of the workspace. KERNEL_NVCC names a real nvcc. Without it a stand-in takes its place,
# because the fake GPUs of tests have their own kernels.
set -euo pipefail

read -ra command <<<"$1"
shift
export NVCC=${KERNEL_NVCC:-$PWD/deploy/cuda/nvcc-standin}

case ${CRATE:-} in
    '') packages=(--workspace --features "assay/cuda,tests/cuda") ;;
    tests) packages=(--package tests --package assay --features "assay/cuda,tests/cuda") ;;
    # `assay` turns on the features of the whole workspace. It has no library, so `--lib` does not build it.
    *) packages=(--package "$CRATE" --package assay --features assay/cuda) ;;
esac
scripts/deps.sh build
exec cargo "${command[@]}" "${packages[@]}" "$@"
