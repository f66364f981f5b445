#!/usr/bin/env bash
# Upgrade a cluster under load from another revision of the program to this one, process by process. No response may be
# lost, and all scores must have the same bits while the ranks of a replica run both versions. If the revision has other
# kernels, whole replicas are upgraded, and each response must have the bits of one version.
#
#     scripts/test-upgrade.sh REVISION      or the path of a built program
set -euo pipefail

before=${1:?name a revision or a program: make test-upgrade BEFORE=main}
[ -x "$before" ] || before=$(scripts/binary-of.sh "$before")
ASSAY_BEFORE=$(realpath "$before") scripts/stage.sh upgrade cargo test --package tests --test tests rolling_restart -- --nocapture
