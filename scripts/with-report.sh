#!/usr/bin/env bash
# Run a command, and end with a report of its stages and tests, also if it fails. The records stay in target/report.
#
#     scripts/with-report.sh COMMAND...      from the repository's root
#
# The report knows only the tests that write a JUnit file to $REPORT_FOLDER, as with pytest's --junitxml.
set -uo pipefail

export REPORT_FOLDER=$PWD/target/report
rm -rf "$REPORT_FOLDER"
mkdir -p "$REPORT_FOLDER"

scripts/stage.sh total "$@"
status=$?
scripts/report.py "$REPORT_FOLDER" || status=1
exit $status
