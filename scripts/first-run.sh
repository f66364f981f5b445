#!/usr/bin/env bash
# Run the example of docs/guide/first-run.md.
#
#     scripts/first-run.sh BINARY REWARD_MODEL [--browser]
#
# TRL and the client are installed in target/python/first-run, and the output replaces target/first-run. PYTHON is the
# interpreter, python3 by default. With --browser, Chromium then finds the hacked responses on the status page.
set -euo pipefail

binary=$1 reward_model=$2
environment=$PWD/target/python/first-run

"${PYTHON:-python3}" -m venv "$environment"
export PATH=$environment/bin:$PATH PIP_DISABLE_PIP_VERSION_CHECK=1
pip install --quiet --upgrade "pip>=25.1" # the first version with dependency groups
scripts/stage.sh "TRL and the client" pip install --quiet --group clients/python/pyproject.toml:trl ./clients/python

script=first_run.py
if [ "${3:-}" = --browser ]; then
    pip install --quiet playwright
    script=first_run_in_browser.py
fi

rm -rf target/first-run
ASSAY_BINARY=$binary python "clients/python/examples/$script" "$reward_model" target/first-run
