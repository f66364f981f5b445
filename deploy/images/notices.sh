#!/usr/bin/env bash
# Write the list of the command's crates and their licenses for an image.
#
#     deploy/images/notices.sh FOLDER
set -euo pipefail

mkdir -p "$1"
deploy/images/sbom.py >"$1/sbom.json"
deploy/licenses.py
cp LICENSE-THIRD-PARTY "$1"
