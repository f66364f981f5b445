#!/usr/bin/env bash
# Build the command of another revision in target/before, and print its path.
#
#     scripts/binary-of.sh REVISION [FLAG OF CARGO BUILD...]
set -euo pipefail

scripts/deps.sh build # the scripts of an older revision do not check
tree=$PWD/target/before/tree
build=$PWD/target/before/build
git worktree remove --force "$tree" 2>/dev/null || true
git worktree add --detach "$tree" "$1" >&2
trap 'git worktree remove --force "$tree"' EXIT
(cd "$tree" && CARGO_TARGET_DIR=$build scripts/stage.sh "build $1" scripts/binary.sh --package assay "${@:2}")
