#!/usr/bin/env bash
# Build the packages of the Python client, and run its tests.
#
#     scripts/test-python.sh                  the tests that need only the command
#     scripts/test-python.sh [sdks] [trl]     also with the hub and clients of other servers; with TRL and torch (6 GB)
#
# Tools and packages are installed in target/python/. PYTHON is the interpreter, python3 by default. ASSAY_BINARY is the
# command that the client is tested against.
set -euo pipefail

python=${PYTHON:-python3} stage=$PWD/scripts/stage.sh
folder=$PWD/target/python/$("$python" -c 'import sys; print("%d.%d" % sys.version_info[:2])')

# each run installs its own build of the client, so it holds the lock until its end
mkdir -p "$folder"
exec 9>"$folder.lock"
scripts/lock.sh
"$python" -m venv "$folder"
export PATH=$folder/bin:$PATH PIP_DISABLE_PIP_VERSION_CHECK=1
cd clients/python
pip install --quiet --upgrade "pip>=25.1" # the first version with dependency groups
$stage "tools of $("$python" -V)" pip install --quiet --no-compile --group dev "${@/#/--group=}"
# only for its copies of published chat templates
[ -d "$folder/../templates/trl" ] ||
    pip install --quiet --no-compile --no-deps --ignore-requires-python --target "$folder/../templates" trl==1.21.0
rm -rf "$folder/dist"
$stage "sdist and wheel" python -m build --outdir "$folder/dist" . >"$folder/build.log" 2>&1 || { cat "$folder/build.log"; exit 1; }
pip install --quiet --force-reinstall "$folder"/dist/*.whl
(cd / && python -c 'import assay_reward.trl as it, pathlib; assert pathlib.Path(it.__file__).with_name("py.typed").exists()')
if [ $# -eq 0 ]; then
    $stage "python tests" pytest --quiet ${REPORT_FOLDER:+"--junitxml=$REPORT_FOLDER/python.xml"} \
        --ignore tests/test_cross_encoder.py --ignore tests/test_sdks.py --ignore tests/test_trl.py
else
    $stage "python tests" pytest
fi
if [[ -n ${ASSAY_BINARY:-} && $* == *trl* ]]; then $stage "TRL as in the guide" pytest ../../tests/docs -k trl; fi
