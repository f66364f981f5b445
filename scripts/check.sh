#!/usr/bin/env bash
# Run clippy, and the quick unit tests of changed crates and of all crates that depend on them.
#
#     scripts/check.sh [REVISION]     changed since the last common revision with this one, by default with main
set -euo pipefail

stage=scripts/stage.sh
unset CRATE # it narrows only `make test`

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
            Cargo.*) git ls-files {crates,services}/'*Cargo.toml' | xargs -n 1 dirname ;;
            tests/hf-hub/*) continue ;; # outside of the workspace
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

with_dependents() { # folders...; prints the names of crates
    local folder name
    for folder in "$@"; do
        name=$(sed -n '/^name = /{s/.*"\(.*\)"/\1/p;q;}' "$folder/Cargo.toml")
        cargo tree --workspace --invert "$name" --prefix none --format '{p}' || exit
    done | sed -n 's| .* (/[^)]*).*||p' | sort -u
}

$stage clippy scripts/dev-cargo.sh clippy --all-targets -- -D warnings

branch=${1:-$(main_branch)}
since=$(git merge-base HEAD "$branch")
changed=()
while read -r folder; do changed+=("$folder"); done < <(changed_crates "$since")
echo "==> changed since $branch: ${changed[*]:-no crate}" >&2
status=0
if [ ${#changed[@]} -gt 0 ]; then
    crates=$(with_dependents "${changed[@]}")
    for crate in $crates; do
        # these two have no quick unit tests
        [[ $crate != tests && $crate != simulation ]] || continue
        # a crate may have no unit test
        NEXTEST_NO_TESTS=pass CRATE=$crate $stage "unit tests of $crate" scripts/test.sh quick || status=1
    done
fi
echo "==> $SECONDS s. The tests in tests/ have not run: \`make submit\` has the quick ones" >&2
exit $status
