#!/usr/bin/env bash
# Upgrade a cluster under load from another revision of the program to this one, process by process. No response may be
# lost, and all scores must have the same bits while the ranks of a replica run both versions. If the revision has other
# kernels, whole replicas are upgraded, and each response must have the bits of one version.
#
#     scripts/test-upgrade.sh REVISION      or the path of a built program; $SOURCE_BEFORE may then name its checkout
set -euo pipefail

before=${1:?name a revision or a program: make test-upgrade BEFORE=main}
if [ ! -x "$before" ]; then
    # for the Python client of that revision
    SOURCE_BEFORE=$(mktemp -d)
    export SOURCE_BEFORE
    trap 'rm -rf "$SOURCE_BEFORE"' EXIT
    git archive "$before" clients/python/src | tar --extract --directory "$SOURCE_BEFORE"
    before=$(scripts/binary-of.sh "$before")
fi
ASSAY_BEFORE=$(realpath "$before") scripts/stage.sh upgrade scripts/dev-cargo.sh test --test tests -- \
    rolling_restart after_an_upgrade --nocapture --test-threads 1
