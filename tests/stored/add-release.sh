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

# gateways store a hold since 0.8.0
if git merge-base --is-ancestor fb1ca5b1 "$revision"; then
    source scripts/cluster.sh
    etcd=http://$(free_address)
    flags=(--model tests/golden/qwen3 --etcd "$etcd" --listen 127.0.0.1:0 --http none)
    start_etcd "$etcd"
    start gateway "$program" gateway "${flags[@]}"
    start shard "$program" shard "${flags[@]}" --replica a
    hold=tests/stored/$revision/hold.bin
    until etcdctl --endpoints "$etcd" get --prefix assay/replicas/=holds/ >"$hold" && [ -s "$hold" ]; do
        check_processes
        sleep 0.2
    done
fi
grep -qsxF "$revision" tests/stored/releases.txt || echo "$revision" >>tests/stored/releases.txt
