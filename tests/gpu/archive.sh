#!/usr/bin/env bash
# Make target/gpu-trial.tar.xz with everything that tests/gpu/run.py needs on a machine with a GPU and without Rust.
#
#     tests/gpu/archive.sh            on that machine: python3 -m tarfile -e gpu-trial.tar.xz . && gpu-trial/run.py A
#     tests/gpu/archive.sh --release  for others: with the licenses of the crates, and without the inputs of run C and etcd
set -euo pipefail

LIMIT_MIB=60
cd "$(dirname "$0")/../.."
archive=target/gpu-trial.tar.xz

nvcc=$(deploy/cuda/tree.sh target/cuda)
echo "nvcc: $nvcc"
binary=$(NVCC=$nvcc scripts/binary.sh --release --package tests --bin gpu --features cuda)
assay=$(NVCC=$nvcc scripts/binary.sh --release --package assay --no-default-features --features cuda,encoder-models,research)

folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
mkdir -p "$folder"/gpu-trial/{command,golden}
strip -o "$folder/gpu-trial/gpu" "$binary"
strip -o "$folder/gpu-trial/assay" "$assay"
cp tests/gpu/{run,report,work,hugging_face}.py LICENSE NOTICE "$folder/gpu-trial/"
cp tests/gpu/command/*.py "$folder/gpu-trial/command/"
if [ "${1:-}" = --release ]; then
    deploy/licenses.py
    cp LICENSE-THIRD-PARTY "$folder/gpu-trial/"
else
    scripts/deps.sh test tokenizers
    tests/gpu/inputs.sh "$folder/gpu-trial/inputs"
    cp "$(command -v etcd)" "$folder/gpu-trial/inputs/"
fi
for checkpoint in tests/golden/*/; do
    cp -r "$checkpoint" "$folder/gpu-trial/golden/"
done
{
    git rev-parse --short=12 HEAD
    git diff --quiet HEAD || echo "with changes"
} | paste -sd ' ' >"$folder/gpu-trial/COMMIT"
# the archive is reproducible; Python compresses it, because many machines have no xz
tar --sort=name --owner=0 --group=0 --numeric-owner --mtime=@0 -C "$folder" -c gpu-trial |
    python3 -c 'import lzma, shutil, sys; shutil.copyfileobj(sys.stdin.buffer, lzma.open(sys.argv[1], "wb"))' "$archive"

bytes=$(wc -c <"$archive")
echo "$archive: $((bytes / 1024)) KiB, of at most $LIMIT_MIB MiB"
[ "$bytes" -lt $((LIMIT_MIB * 1048576)) ]
