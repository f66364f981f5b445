#!/usr/bin/env bash
# Count the instructions of a binary and of another build with callgrind: `make bench-instructions`.
#
#     tests/benches/scripts/bench-instructions.sh BEFORE [WORKLOAD...]      BEFORE is a revision, or the path of a built program
set -euo pipefail

WORKLOADS="f32 int16-full encoder gateway"

before=${1:?name a revision or a program: make bench-instructions BEFORE=main}
shift
fail() { echo "$1" >&2 && exit 1; }

# the builds take long, so mistakes are found first
grep -qsw avx2 /proc/cpuinfo || fail "counting instructions needs Linux on an x86 processor with AVX2: use make bench"
for workload; do
    [[ " $WORKLOADS " == *" $workload "* ]] || fail "ONLY names the unknown workload $workload: choose from $WORKLOADS"
done
if [ -f "$before" ]; then
    [[ $("$(realpath "$before")" --version 2>&1) == assay* ]] || fail "BEFORE=$before is not a build of assay"
elif ! git rev-parse --quiet --verify "$before^{commit}" >/dev/null; then
    fail "BEFORE=$before is neither a revision nor the path of a built program"
fi

scripts/deps.sh build test compare count
[ -f "$before" ] || before=$(scripts/binary-of.sh "$before" --profile dist)
binary=$(scripts/stage.sh build scripts/binary.sh --package assay --profile dist)

PYTHONPATH=clients/python/src TRANSFORMERS_VERBOSITY=error scripts/python.sh test python tests/benches/score/instructions.py \
    --assay "$binary" --before "$(realpath "$before")" ${1:+--workloads "$@"}
