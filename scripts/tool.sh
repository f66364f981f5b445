#!/usr/bin/env bash
# Print the path of a tool. If it is not on the PATH, install it in target/tools first: conda-forge's build if
# micromamba is there, which takes seconds, and otherwise from source.
#
#     scripts/tool.sh actionlint|cargo-deny|cargo-nextest
set -euo pipefail

name=$1
case $name in
    actionlint) version=1.7.12 ;;
    cargo-deny) version=0.19.0 ;;
    cargo-nextest) version=0.9.132 ;;
    *) echo "$name is not a known tool" >&2 && exit 2 ;;
esac
folder=$PWD/target/tools/$name-$version
export PATH=$PATH:$folder/bin

from_conda() {
    command -v micromamba >/dev/null &&
        micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "$name=$version"
}

from_source() {
    case $name in
        actionlint) GOBIN=$folder/bin go install "github.com/rhysd/actionlint/cmd/actionlint@v$version" ;;
        *) cargo install --quiet --locked --debug --root "$folder" "$name@$version" ;;
    esac
}

if ! command -v "$name" >/dev/null; then
    echo "installing $name $version in $folder" >&2
    if ! from_conda >&2 && ! from_source >&2; then
        echo "cannot install $name: put it on the PATH, or install micromamba" >&2
        exit 1
    fi
fi
command -v "$name"
