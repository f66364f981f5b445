#!/usr/bin/env python3
"""Prints the end of a run of CI: the time of each stage, the slowest tests, and the tests that were skipped or failed.

    scripts/report.py FOLDER

The folder has the records of scripts/stage.sh, and the JUnit files of nextest and pytest.
A Rust test cannot be skipped while it runs, so it prints a line `SKIPPED: reason` and passes.
The exit status is 1 if a test was skipped for a reason that .ci/skips.txt does not list.
"""

import re
import sys
from dataclasses import dataclass
from pathlib import Path
from textwrap import shorten
from xml.etree import ElementTree

PERMITTED_SKIPS = Path(__file__).resolve().parents[1] / ".ci/skips.txt"
SLOWEST_TESTS = 30
MAX_REASON_CHARACTERS = 120
MAX_FAILURE_CHARACTERS = 400


@dataclass
class TestResult:
    name: str
    seconds: float
    failures: list[str]
    skip_reasons: list[str]


def describe_failure(failure: ElementTree.Element) -> str:
    message = failure.get("message", "")
    # the text of nextest begins with its message
    details = (failure.text or "").removeprefix(message)
    return shorten(f"{message} {details}", MAX_FAILURE_CHARACTERS)


def skip_reason(skipped: ElementTree.Element) -> str:
    message = skipped.get("message", "")
    # for a whole module, pytest gives the reason only in the text
    return (skipped.text or message) if message == "collection skipped" else message


def read_result(case: ElementTree.Element) -> TestResult:
    reasons = [skip_reason(skipped) for skipped in case.iter("skipped")]
    reasons += re.findall(r"SKIPPED: (.*)", "".join(case.itertext()))
    return TestResult(
        name=f"{case.get('classname')} {case.get('name')}",
        seconds=float(case.get("time", 0)),
        failures=[describe_failure(child) for child in case if child.tag in ("failure", "error")],
        skip_reasons=sorted(set(reasons)),
    )


def describe_stage(record: Path) -> str:
    name, status, seconds, _, times = record.read_text().splitlines()
    processor = sum(60 * int(minutes) + float(rest) for minutes, rest in re.findall(r"(\d+)m([\d.]+)s", times))
    return f"{seconds:>6} s {processor:6.0f} s  {name}{'' if status == '0' else ': FAILED'}"


def is_permitted(reason: str) -> bool:
    rows = [line for line in PERMITTED_SKIPS.read_text().splitlines() if "|" in line]
    return any(row.split("|")[0].strip() in reason for row in rows)


def print_section(title: str, lines: list[str]) -> None:
    print(f"\n==> {title}", *(lines or ["    none"]), sep="\n")


def main(folder: Path) -> int:
    records = sorted(folder.glob("*.stage"), key=lambda record: record.stat().st_mtime)
    results = [read_result(case) for file in folder.glob("*.xml") for case in ElementTree.parse(file).iter("testcase")]
    results.sort(key=lambda result: -result.seconds)

    slowest = [f"{result.seconds:6.0f} s  {result.name}" for result in results[:SLOWEST_TESTS]]
    skips = [(result.name, reason) for result in results for reason in result.skip_reasons]
    skipped = [f"    {name}: {shorten(reason, MAX_REASON_CHARACTERS)}" for name, reason in skips]
    unlisted = [f"    {name}: {reason}" for name, reason in skips if not is_permitted(reason)]
    failed = [f"    {result.name}: {failure}" for result in results for failure in result.failures]
    print_section(f"the slowest of {len(results)} tests", slowest)
    print_section("tests that skipped themselves", sorted(skipped))
    print_section("stages, some of which overlap: wall time and processor time", list(map(describe_stage, records)))
    print_section("tests that failed", failed)
    if unlisted:
        print_section("skips that fail the run: let these tests run, or give the reason in .ci/skips.txt", unlisted)
    return 1 if unlisted else 0


if __name__ == "__main__":
    sys.exit(main(Path(sys.argv[1])))
