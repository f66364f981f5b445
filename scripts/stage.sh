#!/usr/bin/env bash
# Run a command as a stage: print its name and its duration to standard error.
#
#     scripts/stage.sh NAME COMMAND...
#
# If $REPORT_FOLDER is set, the stage is also recorded there for scripts/report.py.
set -uo pipefail

name=$1 start=$SECONDS
shift
echo "==> $name" >&2
"$@"
status=$?
if [ $status -eq 0 ]; then
    echo "    $name: $((SECONDS - start)) s" >&2
else
    echo "    $name: failed after $((SECONDS - start)) s" >&2
fi
if [ -n "${REPORT_FOLDER:-}" ]; then
    # the last line of `times` is the processor time of the command
    { printf '%s\n' "$name" $status $((SECONDS - start)) && LC_ALL=C times; } >"$REPORT_FOLDER/$$-$RANDOM.stage"
fi
exit $status
