#!/usr/bin/env bash
# Store the answers of a release in this folder, or store them again after a change of the cases.
#
#     tests/stored/add-release.sh REVISION [PROGRAM]      builds the revision, unless its program is given
set -euo pipefail

revision=${1:?name the released revision}
program=${2:+$(realpath "$2")}
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
[ -n "$program" ] || program=$(scripts/binary-of.sh "$revision")

mkdir -p "tests/stored/$revision"
touch "tests/stored/$revision/differences.txt"
COMMIT_RELEASE=$revision ASSAY_TESTED=$program scripts/dev-cargo.sh test --test tests -- _the_releases --nocapture
grep -qsxF "$revision" tests/stored/releases.txt || echo "$revision" >>tests/stored/releases.txt
