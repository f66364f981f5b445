#!/usr/bin/env bash
# Compare token ids and the questions of judges with transformers, on the published tokenizers of Gemma, Llama and Qwen.
# `make test` skips these tests if python3 lacks transformers, which this script installs in target/python/tokenizers.
set -euo pipefail

folder=$PWD/target/python/tokenizers

scripts/deps.sh tokenizers
mkdir -p "$folder"
exec 9>"$folder.lock"
scripts/lock.sh
[ -x "$folder/bin/pip" ] || python3 -m venv "$folder"
export PATH=$folder/bin:$PATH
pip install --quiet --disable-pip-version-check --no-compile 'transformers==5.*' jinja2

for crate in prompt judge; do
    CRATE=$crate scripts/dev-cargo.sh test --lib published_tokenizers -- --nocapture 2>&1 | tee "$folder/log"
    if grep -qE 'SKIPPED|running 0 tests' "$folder/log"; then
        echo "the test of the crate $crate has not run: see the reason above" >&2
        exit 1
    fi
done
