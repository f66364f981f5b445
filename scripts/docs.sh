#!/usr/bin/env bash
# Build and test the manual.
#
#     scripts/docs.sh site                   build target/docs/site, and check all links
#     scripts/docs.sh reference BINARY       write docs/reference/generated
#     scripts/docs.sh test BINARY [FLAG...]  run tests/docs; the flags are for pytest
#     scripts/docs.sh chart RESULTS          draw docs/bench.svg from the results of `make bench`
set -euo pipefail

case $1 in
site)
    # pages link to source files, so the site has the layout of the repository
    rm -rf target/docs
    mkdir -p target/docs/source
    { git ls-files ':!tests' ':!demo'; git ls-files 'tests/*.md' tests/gpu; } | tar -cf - -T - | tar -xf - -C target/docs/source
    NO_MKDOCS_2_WARNING=1 scripts/python.sh lint mkdocs build --strict --config-file docs/mkdocs.yml
    echo "Read it with: python3 -m http.server --bind 127.0.0.1 --directory target/docs/site"
    ;;
reference)
    scripts/python.sh base python scripts/docs/reference.py "$2" docs/reference/generated
    ;;
test)
    ASSAY_BINARY=$2 scripts/python.sh base pytest --quiet -p no:cacheprovider \
        ${REPORT_FOLDER:+"--junitxml=$REPORT_FOLDER/docs.xml"} tests/docs "${@:3}"
    ;;
chart)
    [ "$2" -ef docs/bench.jsonl ] || cp "$2" docs/bench.jsonl
    scripts/python.sh test python scripts/docs/chart.py docs/bench.jsonl docs/bench.svg
    ;;
*)
    echo "unknown command $1: use site, reference, test or chart" >&2
    exit 2
    ;;
esac
