#!/usr/bin/env bash
# Build the command with the CUDA kernels. Check that it links no CUDA library, and print its size.
#
#     deploy/cuda/build.sh [PROFILE]      release by default
set -euo pipefail

nvcc=$(deploy/cuda/tree.sh target/cuda)
echo "nvcc: $nvcc"
binary=$(NVCC=$nvcc scripts/binary.sh --profile "${1:-release}" --package assay --no-default-features --features cuda,encoder-models,research)

if readelf --dynamic "$binary" | grep -E 'NEEDED.*lib(cu|nccl|nv)'; then
    echo "$binary links libraries of CUDA: it would not start without them" >&2
    exit 1
fi
stripped=$(mktemp)
trap 'rm -f "$stripped"' EXIT
strip -o "$stripped" "$binary"
bytes=$(wc -c <"$stripped")
echo "$binary: $((bytes / 1048576)) MiB stripped"
