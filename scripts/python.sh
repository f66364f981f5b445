#!/usr/bin/env bash
# Run a command with a group of pinned Python packages, which is installed in target/python at its first use.
#
#     scripts/python.sh GROUP COMMAND...      for example `base pytest`, or `test python SCRIPT`
#
# .config/python has the groups. PYTHON is the interpreter, python3 by default.
set -euo pipefail

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd -P)
python=${PYTHON:-python3}
pins=$root/.config/python/${1:-}.txt
if [ $# -lt 2 ] || [ ! -f "$pins" ]; then
    echo "usage: $0 GROUP COMMAND...; the groups are $(basename -s .txt "$root"/.config/python/*.txt | xargs)" >&2
    exit 2
fi

# Other pins, another interpreter or a moved checkout get a new folder, so that none changes while it is in use.
key=$("$python" -c 'import sys; print(sys.version, sys.base_prefix, sys.argv)' "$root" | cat - "$pins" | cksum)
folder=$root/target/python/$1-${key%% *}

# without its own Python, the command would silently run with the next one on the PATH
is_installed() { [ -e "$folder/lib/done" ] && [ -x "$folder/bin/python" ]; }

mkdir -p "$folder"
exec 9>"$folder.lock"
is_installed || "$root/scripts/lock.sh"
if ! is_installed; then
    echo "installing $pins in $folder" >&2
    # -I, because pip would leave out the packages that it finds on the caller's PYTHONPATH
    "$python" -I -m venv --clear "$folder" >&2
    "$folder/bin/python" -I -m pip install --quiet --disable-pip-version-check --no-input --no-compile --no-deps \
        --ignore-requires-python --requirement "$pins" >&2
    touch "$folder/lib/done"
fi
exec 9>&-

PATH=$folder/bin:$PATH exec "${@:2}"
