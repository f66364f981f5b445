#!/usr/bin/env bash
# Run the checks that only read text, and report all that fail. Nothing of the product is built.
set -uo pipefail

count_words() { cat "$@" | wc -w | tr -d ' '; }

# the format takes as long as the rest
cargo fmt --all --check &
format=$!

status=0
CRATE=tidy RUST_BACKTRACE=0 scripts/dev-cargo.sh test --quiet --lib || status=1
python3 -m unittest discover --quiet --start-directory tests/tidy || status=1
python3 tests/deploy/test_names.py || status=1
if ! wait $format; then
    echo "the format differs: run \`make fmt\`" >&2
    status=1
fi

echo "words: $(count_words docs/*.md docs/*/*.md) in the manual, $(count_words ARCHITECTURE.md) in ARCHITECTURE.md"
exit $status
