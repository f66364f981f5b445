#!/usr/bin/env bash
# Build the images assay:VERSION and assay-cuda:VERSION with docker, or with the container engine in $ENGINE.
#
#     deploy/images/build.sh [FLAGS OF BUILD]      TARGETS=cpu builds one of them, REGISTRY=host/path names them for a push
set -euo pipefail

version=$(sed -n 's/^appVersion: //p' helm/assay/Chart.yaml)
revision=$(git describe --always --dirty --exclude '*' 2>/dev/null || echo unknown)
# a build with given programs has no stage with Rust
[[ $* != *BINARY=given* ]] || deploy/images/notices.sh target/images/notices
for target in ${TARGETS:-cpu cuda}; do
    licenses=Apache-2.0 name=assay
    if [ "$target" = cuda ]; then licenses="Apache-2.0 AND LicenseRef-NVIDIA-EULA AND BSD-3-Clause" name=assay-cuda; fi
    image=${REGISTRY:+${REGISTRY%/}/}$name:$version
    DOCKER_BUILDKIT=1 "${ENGINE:-docker}" build --file deploy/images/Dockerfile --target "$target" --tag "$image" \
        --label org.opencontainers.image.title="$name" --label org.opencontainers.image.version="$version" \
        --label org.opencontainers.image.revision="$revision" --label org.opencontainers.image.licenses="$licenses" \
        "$@" .
    echo "$image"
done
