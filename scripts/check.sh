#!/usr/bin/env bash
# Check format and lints, and run the quick unit tests of changed crates and of all crates that depend on them.
#
#     scripts/check.sh [REVISION]     changed since the last common revision with this one, by default with main
#
# Cargo builds crates again if the set of features changes. So this builds the whole workspace as scripts/test.sh does,
# and then runs only some of the test programs.
set -euo pipefail

stage=scripts/stage.sh root=$PWD

main_branch() {
    local branch
    for branch in origin/main main released; do
        git rev-parse --verify --quiet "$branch" >/dev/null && echo "$branch" && return
    done
    echo HEAD # only uncommitted changes
}

changed_crates() { # revision
    { git diff --name-only "$1" && git ls-files --others --exclude-standard; } | while read -r path; do
        case $path in
            proto/*) echo crates/proto ;;
            Cargo.*) git ls-files '*/Cargo.toml' | xargs -n 1 dirname ;;
        esac
        while [[ $path == */* ]]; do
            path=${path%/*}
            if [ -f "$path/Cargo.toml" ]; then
                echo "$path"
                break
            fi
        done
    done | sort -u
}

with_dependents() { # folders...
    local folder name
    for folder in "$@"; do
        name=$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q;}' "$folder/Cargo.toml")
        cargo tree --workspace --invert "$name" --prefix none --format '{p}' || exit
    done | sed -n 's|.* (\(/[^)]*\)).*|\1|p' | sort -u
}

test_programs() { # reads cargo's messages; prints the folder of a crate and a program in each line
    grep '"overflow_checks":[a-z]*,"test":true}' |
        sed -n 's|.*"manifest_path":"\([^"]*\)/Cargo.toml".*"executable":"\([^"]*\)".*|\1 \2|p'
}

$stage format cargo fmt --all --check
# the same stand-in for nvcc as in `make lint` and `make test`, so that nothing is built again
export NVCC=$PWD/deploy/cuda/nvcc-standin
$stage clippy cargo clippy --workspace --all-targets --all-features -- -D warnings

branch=${1:-$(main_branch)}
since=$(git merge-base HEAD "$branch")
changed=()
while read -r folder; do changed+=("$folder"); done < <(changed_crates "$since")
echo "==> changed since $branch: ${changed[*]:-no crate}" >&2
status=0
if [ ${#changed[@]} -gt 0 ]; then
    crates=$(with_dependents "${changed[@]}")
    scripts/deps.sh test
    build=(cargo test --workspace --features tests/cuda --lib --bins --no-run)
    messages=$($stage build "${build[@]}" --message-format json-render-diagnostics)
    while read -r folder program; do
        grep -qxF "$folder" <<<"$crates" || continue
        name="unit tests of ${folder#"$root/"}"
        (cd "$folder" && "$root/$stage" "$name" "$program" --quiet --skip slow:: --skip timed:: </dev/null) ||
            status=1
    done < <(test_programs <<<"$messages")
fi
echo "==> $SECONDS s. Left to .ci/run: the tests in tests/, the modules slow and timed, examples," \
    "licenses, and lints without CUDA" >&2
exit $status
