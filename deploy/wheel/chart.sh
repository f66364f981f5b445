#!/usr/bin/env bash
# Package the Helm chart. A packaged chart is an archive of its files, so Helm is not needed.
#
#     deploy/wheel/chart.sh ARCHIVE      with REGISTRY=host/path, as for `make images`, the chart names those images
set -euo pipefail

copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT
cp -R helm/assay "$copy"
rm -r "$copy/assay/examples"
# not a default for image.registry, which would also be put before the names of a user's own images
[ -z "${REGISTRY:-}" ] || echo "annotations: {assay.dev/registry: \"$REGISTRY\"}" >>"$copy/assay/Chart.yaml"
(cd "$copy" && find assay -type f | sort | tar -czf chart.tgz -T -)
mv "$copy/chart.tgz" "$1"
