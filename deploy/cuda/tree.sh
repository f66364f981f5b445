#!/usr/bin/env bash
# Print the path of nvcc: the system's if it is 12.8, 12.9 or 13, otherwise one that is downloaded to DIR from PyPI
# wheels (270 MB on disk). A complete download is reused without the network.
#
#     deploy/cuda/tree.sh DIR
set -euo pipefail

read -ra WHEELS <<<"$(grep -v '^#' "$(dirname "$0")/nvcc.txt" | xargs)"

for nvcc in "${NVCC:-}" "${CUDA_HOME:-}/bin/nvcc" "${CUDA_PATH:-}/bin/nvcc" "$(command -v nvcc)" /usr/local/cuda/bin/nvcc; do
    if [ -x "$nvcc" ] && [[ $("$nvcc" --version) =~ release\ (12\.[89],|13\.) ]]; then
        realpath "$nvcc"
        exit
    fi
done

mkdir -p "$1"
tree=$(realpath "$1")
is_complete() { [ "$(cat "$tree/wheels" 2>/dev/null)" = "${WHEELS[*]}" ]; }

if ! is_complete; then
    python3 -m pip --version >/dev/null 2>&1 || {
        echo "nvcc: this machine has neither CUDA 12.8 or newer nor python3 with pip to fetch it (apt: python3-pip)" >&2
        exit 1
    }
    # another build may be fetching it; macOS has no flock(1)
    exec 9>"$tree/lock"
    python3 -c 'import fcntl; fcntl.flock(9, fcntl.LOCK_EX)'
fi
if ! is_complete; then
    echo "fetching nvcc from PyPI: ${WHEELS[*]}" >&2
    rm -f "$tree/wheels" # written again when the download is complete
    PIP_ROOT_USER_ACTION=ignore python3 -m pip install --quiet --disable-pip-version-check --retries 2 \
        --upgrade --no-deps --no-compile --only-binary=:all: --target "$tree" "${WHEELS[@]}" >&2
    echo "${WHEELS[*]}" >"$tree/wheels"
fi
echo "$tree/nvidia/cu13/bin/nvcc"
