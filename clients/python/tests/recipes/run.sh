#!/usr/bin/env bash
# Run the documented recipes through the trainers' own code: the tests in this folder and in ../training.
#
#     clients/python/tests/recipes/run.sh BINARY
#
# slime is tested if PYTHONPATH has it.
set -euo pipefail

export ASSAY_BINARY=$1
source scripts/trainers.sh
cd clients/python

if select_environment trainers '>=3.11,<3.13'; then
    stage "install the trainers" uv pip install --quiet pytest --editable . --group recipes
    uv pip install --quiet --no-deps --group recipes-no-deps
    isolated_tests "recipes of the trainers" tests/recipes --ignore tests/recipes/test_nemo_gym.py
    # each in its own process, because they replace modules that the others need
    for trainer in openrlhf slime swift verl; do
        PYTHONPATH=$PWD/tests:$root/tests/ray${PYTHONPATH:+:$PYTHONPATH} \
            isolated_tests "training with $trainer" "tests/training/test_$trainer.py"
    done
fi
if select_environment nemo-gym '>=3.13.14,<3.14'; then
    stage "install NeMo Gym" uv pip install --quiet pytest httpx2 --group nemo-gym
    isolated_tests "recipe of NeMo Gym" tests/recipes/test_nemo_gym.py
fi
