#!/usr/bin/env bash
# Run cargo-deny with these arguments. If it is not on the PATH, install it in target/tools first: conda-forge's build if
# micromamba is there, which takes seconds, and otherwise from source.
set -euo pipefail

version=0.19.0
folder=$PWD/target/tools/cargo-deny-$version
export PATH=$PATH:$folder/bin

if ! command -v cargo-deny >/dev/null; then
    echo "installing cargo-deny $version in $folder" >&2
    if ! { command -v micromamba >/dev/null &&
        micromamba create --quiet --yes --prefix "$folder" --override-channels --channel conda-forge "cargo-deny=$version" >&2; }; then
        cargo install --quiet --locked --debug --root "$folder" "cargo-deny@$version"
    fi
fi
exec cargo-deny "$@"
