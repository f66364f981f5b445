#!/usr/bin/env bash
# Try each chat template of TRL as the policy, on the routes of OpenRLHF, slime and verl.
#
#     clients/python/tests/policies/run.sh BINARY [FILE]      FILE is in that folder; by default all tests run
#
# ASSAY_BEFORE names the program of the last release, for test_last_release.py.
set -euo pipefail

export ASSAY_BINARY=$1
source scripts/trainers.sh
cd clients/python

select_environment policies '>=3.11,<3.13'
stage "install verl" uv pip install --quiet pytest --editable . --group verl
uv pip install --quiet --no-deps --upgrade trl llamafactory
HF_HUB_OFFLINE=1 stage "TRL's templates as policies" "$VIRTUAL_ENV/bin/python" -m pytest --quiet -s "tests/policies/${2:-}"
