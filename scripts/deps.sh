#!/usr/bin/env bash
# Check for the programs that a stage needs, and install missing ones with apt on Debian and Ubuntu or brew on macOS.
# Without a package manager or the right to use it, print one line for each missing program.
#
#     scripts/deps.sh [STAGE...]      stages of the table below, `build` by default
#
# Only tests that compare results with Python's need `compare`, and only those of the status page need `page`. Without
# these programs the tests are skipped, but fail in CI.
set -euo pipefail

# stage | program, python3:MODULE or python3>=VERSION | apt packages | brew formula; "-" if there is no package
NEEDS="
build | cc       | build-essential   | -
build | cargo    | -                 | -
build | protoc   | protobuf-compiler libprotobuf-dev | protobuf
build | c++      | build-essential   | -
demo  | etcd     | etcd-server       | etcd
demo  | etcdctl  | etcd-client       | etcd
demo  | python3>=3.9 | python3       | python
tidy  | python3>=3.10 | python3      | python
test  | etcd     | etcd-server       | etcd
test  | etcdctl  | etcd-client       | etcd
test  | python3>=3.10 | python3      | python
lint  | python3:ensurepip | python3-venv | python
lint  | shellcheck | shellcheck      | shellcheck
lint  | npm      | npm               | node
compare | python3:ensurepip | python3-venv | -
compare | python3:pip       | python3-pip  | -
hosts | tc       | iproute2          | -
hosts | nsenter  | util-linux        | -
page  | chromium | chromium          | -
deploy | python3>=3.11 | python3     | python
deploy | python3:ensurepip | python3-venv | python
deploy | npm     | npm               | node
deploy | faketime | faketime         | libfaketime
deploy | promtool | prometheus       | prometheus
tokenizers | npm | npm               | node
trl   | ${PYTHON:-python3}>=3.11 | python3 | python
wheel | cargo    | -                 | -
wheel | c++      | build-essential   | -
wheel | python3:ensurepip | python3-venv | python
arm   | aarch64-linux-gnu-gcc | gcc-aarch64-linux-gnu libc6-dev-arm64-cross | -
arm   | qemu-aarch64 | qemu-user     | -
arm   | python3  | python3           | python
count | valgrind | valgrind          | -
count | faketime | faketime          | -
count | objdump  | binutils          | -
"

has() { # program
    case $1 in
        *'>='*) "${1%>=*}" -c "import sys; sys.exit(sys.version_info < (3, ${1##*.}))" 2>/dev/null ;;
        python3:*) python3 -c "import ${1#*:}" 2>/dev/null ;;
        # the build script of etcd-client imports this file, and reads both variables
        protoc) "${PROTOC:-protoc}" -I "${PROTOC_INCLUDE:-.}" -o /dev/null google/protobuf/descriptor.proto 2>/dev/null ;;
        *) command -v "$1" >/dev/null ;;
    esac
}

announce_services() { # apt packages...
    local package
    for package in "$@"; do
        [[ $package == etcd-server || $package == prometheus ]] || continue
        echo "NOTE: the package $package runs a system service, now and after each boot. No demo or test needs it." >&2
        echo "To stop it: sudo systemctl disable --now ${package%-server}" >&2
    done
}

install() { # packages...
    local as_root=env
    if command -v apt-get >/dev/null; then
        if [ "$(id -u)" -ne 0 ]; then
            command -v sudo >/dev/null || return 1
            as_root=sudo
        fi
        echo "installing with apt-get: $*" >&2
        $as_root apt-get update -qq >&2 || true # an outdated list may be sufficient
        $as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >&2 || return
        announce_services "$@"
    elif command -v brew >/dev/null; then
        echo "installing with brew: $*" >&2
        brew install --quiet "$@" >&2
    else
        return 1
    fi
}

how_to_get() { # program, apt package, brew formula
    case $1 in
        cargo) echo "Rust, from https://rustup.rs" ;;
        cc | c++) echo "a C and C++ compiler (apt: build-essential, macOS: xcode-select --install)" ;;
        *'>='*) echo "Python ${1#*>=} or later as ${1%>=*}: install it, and activate a virtual environment of it" ;;
        protoc) echo "protoc with its .proto files (apt: $2, dnf: protobuf-compiler protobuf-devel, brew: $3)" ;;
        etcd | etcdctl) echo "$1 (apt: $2, brew: $3, or from https://github.com/etcd-io/etcd/releases)" ;;
        *) echo "$1 (apt: $2, brew: $3)" ;;
    esac
}

stages=" ${*:-build} "
missing=()
packages=()
while IFS='|' read -r stage program apt brew; do
    read -r stage <<<"$stage" && read -r program <<<"$program" && read -r apt <<<"$apt" && read -r brew <<<"$brew"
    [[ -n $stage && $stages == *" $stage "* ]] || continue
    has "$program" && continue
    if command -v apt-get >/dev/null; then read -ra names <<<"$apt"; else names=("$brew"); fi
    missing+=("$program|$apt|$brew")
    [ "${names[0]}" = - ] || packages+=("${names[@]}")
done < <(sed '/^ *$/d' <<<"$NEEDS")

[ ${#missing[@]} -gt 0 ] || exit 0
if [ ${#packages[@]} -gt 0 ]; then
    install "${packages[@]}" || true # the programs are checked again below
    hash -r
fi
status=0
for entry in "${missing[@]}"; do
    IFS='|' read -r program apt brew <<<"$entry"
    if ! has "$program"; then
        echo "missing: $(how_to_get "$program" "$apt" "$brew")" >&2
        status=1
    fi
done
exit $status
