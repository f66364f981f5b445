#!/usr/bin/env bash
# Lint all shell, JavaScript and Python code. Check the types of the annotated Python, and the format of the client
# and of the status page.
set -euo pipefail

folder=$PWD/target/lint
mkdir -p "$folder"
exec 9>"$folder.lock"
scripts/lock.sh
# ESLint 10 needs a later Node.js than Debian 12 and Ubuntu 24.04 have
npm install --loglevel error --no-audit --no-fund --ignore-scripts --prefer-offline --prefix "$folder" \
    eslint@9.39.5 globals@17.15.1 prettier@3.10.3 >/dev/null
export NODE_PATH=$folder/node_modules
exec 9>&-
PATH=$(scripts/python.sh lint printenv PATH)
export RUFF_CACHE_DIR=$folder/ruff MYPY_CACHE_DIR=$folder/mypy

git grep -lzE '^#!.*[ /](bash|sh)$' -- ':!*.md' | xargs -0 shellcheck
git ls-files -z '*.js' | xargs -0 "$NODE_PATH/.bin/eslint" --config .config/eslint.config.js
format=("$NODE_PATH/.bin/prettier" --print-width 120 --log-level warn services/gateway/src/http/page/*.js)
"${format[@]}" --check || { echo "to format them: ${format[*]} --write" >&2; exit 1; }
# the files of recipes are parts of scripts, whose names are defined when they are put together
ruff check --quiet --isolated --select E9,F --exclude clients --per-file-ignores 'services/cli/src/research/recipe/*:F821'
mypy --strict --ignore-missing-imports tests/kube tests/benches/judges tests/benches/score tests/src/cluster/run tests/benches/scripts/bench-{encoder,fit,select,train}.py scripts/known-answers.py
mypy --strict --ignore-missing-imports scripts/docs tests/docs tests/engines tests/grpc tests/tidy tests/install/loops.py scripts/report.py tests/benches/start deploy/licenses.py tests/slurm
mypy --strict --ignore-missing-imports --follow-imports silent tests/deploy/{cluster,test_first_call,test_openapi,test_states}.py tests/trainers/{load_results,run_export}.py
mypy --strict --ignore-missing-imports tests/gpu/abi.py tests/gpu/command
MYPYPATH=clients/python/src mypy --strict --ignore-missing-imports tests/ray tests/benches/scripts/bench-{client,feed,step,waits}.py tests/long-step/long_step.py tests/src/compatibility/releases/released_clients.py
cd clients/python
ruff format --quiet --check
ruff check --quiet
mypy
