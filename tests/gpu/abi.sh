#!/usr/bin/env bash
# Fetch NVIDIA's headers and libraries, and compare our declarations with them: `make test-abi`.
set -euo pipefail

# the versions of the image
WHEELS=(nvidia-cublas==13.1.1.3 nvidia-nccl-cu13==2.30.3)
folder=target/abi/$(cksum <<<"${WHEELS[*]}" | cut -d ' ' -f 1)

nvcc=$(deploy/cuda/tree.sh target/cuda)
if [ ! -e "$folder/installed" ]; then
    PIP_ROOT_USER_ACTION=ignore python3 -m pip install --quiet --disable-pip-version-check --retries 2 \
        --upgrade --no-deps --no-compile --only-binary=:all: --target "$folder" "${WHEELS[@]}"
    touch "$folder/installed"
fi
tests/gpu/abi.py "$folder/nvidia" "$(dirname "$nvcc")/../include/"
