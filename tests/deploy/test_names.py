#!/usr/bin/env python3
"""Checks that names in several files are consistent. Needs only Python: `make tidy` runs this file as a program."""
import json
import re
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FILES = ROOT / "helm/assay/files"
METRICS = ["services/gateway/src/metrics.rs", "services/shard/src/metrics.rs", "crates/runtime/src/metrics.rs"]


def read(path):
    return (ROOT / path).read_text()


def test_queries_are_about_metrics_that_exist():
    known = {name for file in METRICS for name in re.findall(r'Metric::\w+\(\s*"(assay_\w+)"', read(file))}
    queries = (FILES / "rules.yaml").read_text() + "".join(file.read_text() for file in FILES.glob("dashboards/*.json"))
    queries += read("helm/assay/templates/shards-autoscaler.yaml") + read("helm/assay/templates/gateway-autoscaler.yaml")
    used = {re.sub("_(bucket|sum|count)$", "", name) for name in re.findall(r"\bassay_(?:gateway|shard|build)_\w+", queries)}
    assert used and not used - known, used - known
    recorded = set(re.findall(r"record: (\S+)", queries))
    assert not set(re.findall(r"\bassay:\w+:\w+", queries)) - recorded


def test_every_alert_has_its_page_in_the_runbook():
    alerts = re.findall(r"alert: (\w+)", (FILES / "rules.yaml").read_text())
    assert alerts and alerts == re.findall(r"^## (\w+)$", read("docs/runbook.md"), re.MULTILINE)
    links = re.findall(r"docs/runbook.md#(\w+)", (FILES / "rules.yaml").read_text())
    assert links == [alert.lower() for alert in alerts]


def test_panels_have_ids_of_their_own():
    for file in FILES.glob("dashboards/*.json"):
        ids = [panel["id"] for panel in json.loads(file.read_text())["panels"]]
        assert len(set(ids)) == len(ids), file


def test_the_chart_is_of_this_version():
    version = re.search(r'^version = "(.+)"', read("Cargo.toml"), re.MULTILINE)[1]
    assert f"appVersion: {version}\n" in read("helm/assay/Chart.yaml")
    assert f"assay:{version}}}" in read("deploy/compose/compose.yaml")


def test_both_wheels_describe_the_same_client():
    # read as text, because Python 3.10 has no reader for TOML
    shared = re.compile(r"^(?:name|requires-python) = .*|^dependencies = \[.*?\]$|^\[project\.entry-points.*", re.MULTILINE)
    with_command, alone = (shared.findall(read(file)) for file in ("pyproject.toml", "clients/python/pyproject.toml"))
    assert with_command == alone and len(alone) >= 3, (with_command, alone)


if __name__ == "__main__":
    for name, test in list(globals().items()):
        if name.startswith("test_"):
            test()
