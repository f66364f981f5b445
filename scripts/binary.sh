#!/usr/bin/env bash
# Build a binary and print its path, which cargo reports because the target folder can be configured.
#
#     scripts/binary.sh                          the command, in the development build that the tests use too
#     scripts/binary.sh FLAGS OF CARGO BUILD     another build, such as `--release --package assay`
set -euo pipefail

if [ $# -eq 0 ]; then
    # there are no examples, but with this flag cargo turns on the features of dev-dependencies, as it does for tests
    messages=$(CRATE='' scripts/dev-cargo.sh build --bin assay --examples --message-format json-render-diagnostics)
else
    scripts/deps.sh build
    messages=$(cargo build --message-format json-render-diagnostics "$@")
fi
sed -n 's/.*"executable":"\([^"]*\)".*/\1/p' <<<"$messages" | tail -n 1
