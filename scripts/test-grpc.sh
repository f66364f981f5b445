#!/usr/bin/env bash
# Run docs/guide/grpc.md with the real tools.
#
#     scripts/test-grpc.sh BINARY [FLAG...]   the flags are for pytest
#
# It installs grpcio in target/python/grpc, and needs:
# - grpcurl, go, etcd, and nginx 1.25.1 or later, for example from conda-forge (use its sbin/nginx)
# - Debian's protobuf-compiler, protoc-gen-go, protoc-gen-go-grpc, golang-google-grpc-dev and
#   golang-github-golang-protobuf-1-5-dev
set -euo pipefail

for tool in grpcurl go nginx etcd protoc protoc-gen-go protoc-gen-go-grpc; do
    if ! command -v "$tool" >/dev/null; then
        echo "$tool is missing: install what the top of $0 lists" >&2
        exit 2
    fi
done

folder=$PWD/target/python/grpc
[ -x "$folder/bin/pip" ] || python3 -m venv "$folder"
export PATH=$folder/bin:$PATH
export GO111MODULE=off GOPATH=/usr/share/gocode CGO_ENABLED=0
pip install --quiet --disable-pip-version-check grpcio-tools pytest

ASSAY_BINARY=$1 pytest --quiet -p no:cacheprovider tests/docs/grpc_guide.py "${@:2}"
