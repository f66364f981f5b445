#!/usr/bin/env bash
# Build and test the manual. The tools are installed in target/python/docs.
#
#     scripts/docs.sh site                   build target/docs/site, and check all links
#     scripts/docs.sh reference BINARY       write docs/reference/generated
#     scripts/docs.sh test BINARY [FLAG...]  run tests/docs; the flags are for pytest
#     scripts/docs.sh chart RESULTS          draw docs/bench.svg from the results of `make bench`
set -euo pipefail

folder=$PWD/target/python/docs
mkdir -p "$folder"
exec 9>"$folder.lock"
scripts/lock.sh
[ -x "$folder/bin/pip" ] || python3 -m venv "$folder"
export PATH=$folder/bin:$PATH PIP_DISABLE_PIP_VERSION_CHECK=1

case $1 in
site)
    pip install --quiet 'mkdocs==1.6.*' 'mkdocs-material==9.8.*' 'mkdocs-redirects==1.2.2'
    # pages link to source files, so the site has the layout of the repository
    rm -rf target/docs
    mkdir -p target/docs/source
    { git ls-files ':!tests' ':!demo'; git ls-files 'tests/*.md' tests/gpu; } | tar -cf - -T - | tar -xf - -C target/docs/source
    NO_MKDOCS_2_WARNING=1 mkdocs build --strict --config-file docs/mkdocs.yml
    echo "Read it with: python3 -m http.server --bind 127.0.0.1 --directory target/docs/site"
    ;;
reference)
    pip install --quiet 'griffe==2.5.*'
    python scripts/docs/reference.py "$2" docs/reference/generated
    ;;
test)
    pip install --quiet 'griffe==2.5.*' pytest httpx2
    ASSAY_BINARY=$2 pytest --quiet -p no:cacheprovider ${REPORT_FOLDER:+"--junitxml=$REPORT_FOLDER/docs.xml"} \
        tests/docs "${@:3}"
    ;;
chart)
    pip install --quiet matplotlib
    [ "$2" -ef docs/bench.jsonl ] || cp "$2" docs/bench.jsonl
    python scripts/docs/chart.py docs/bench.jsonl docs/bench.svg
    ;;
*)
    echo "unknown command $1: use site, reference, test or chart" >&2
    exit 2
    ;;
esac
