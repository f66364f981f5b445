#!/usr/bin/env bash
# Write the packages of a release for this machine to dist/: CONTRIBUTING.md lists them.
#
# The tools are installed in target/python/dist. Their paths stay the same, so cargo compiles only what has changed.
set -euo pipefail

GLIBC_MINOR=28

stage=scripts/stage.sh
tools=$PWD/target/python/dist
version=$(sed -n 's/^appVersion: //p' helm/assay/Chart.yaml)
platform=$(rustc --print host-tuple)

mkdir -p "$tools"
exec 9>"$tools.lock"
scripts/lock.sh

flags=${MATURIN_PEP517_ARGS:-}
if [[ $platform == *-linux-gnu ]]; then
    NVCC=$(deploy/cuda/tree.sh target/cuda)
    export NVCC
    flags="--zig --compatibility manylinux_2_$GLIBC_MINOR $flags"
fi

[ -x "$tools/bin/pip" ] || python3 -m venv "$tools"
export PATH=$tools/bin:$PATH PIP_DISABLE_PIP_VERSION_CHECK=1
pip install --quiet "pip>=25.1" # the first version with dependency groups
$stage tools pip install --quiet --no-compile --group dist
$stage "licenses of the crates" deploy/licenses.py

# dist/ is replaced only by a complete set
packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT
mkdir "$packages/dist"

# maturin refuses a binary with symbols of a later glibc, or one that links a library of CUDA
MATURIN_PEP517_ARGS=$flags $stage "command and client" python -m build --wheel --no-isolation --outdir "$packages/dist" .
# in a folder of its own, because pip refuses two wheels of one package in `pip install dist/*.whl`
$stage "client alone" python -m build --outdir "$packages/dist/client" clients/python

archive=assay-$version-$platform
python -m zipfile --extract "$packages"/dist/*.whl "$packages/wheel"
mkdir "$packages/$archive"
install -m 755 "$packages"/wheel/*.data/scripts/assay "$packages/$archive"
cp LICENSE LICENSE-THIRD-PARTY NOTICE "$packages/$archive"
export COPYFILE_DISABLE=1 # macOS would add files with extended attributes
tar -czf "$packages/dist/$archive.tar.gz" -C "$packages" "$archive"

deploy/wheel/chart.sh "$packages/dist/assay-$version.tgz"

rm -rf dist
mv "$packages/dist" dist
find dist -type f | sort
