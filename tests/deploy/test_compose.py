"""Tests that the cluster of deploy/compose starts with one command, scores, and is monitored."""
import json
import os
import shutil
import subprocess
import time
import urllib.error
import urllib.request

import pytest

from chart import ROOT

pytestmark = pytest.mark.xdist_group("engine")
FILE = ROOT / "deploy/compose/compose.yaml"
# this machine may already run a Prometheus on the default port
VARIABLES = {
    "ETCD_IMAGE": "assay-test-etcd:1", "PROMETHEUS_IMAGE": "assay-test-prometheus:1",
    "PROMETHEUS_PORT": "19090", "GRAFANA_PORT": "13000",
}
GRAFANA = "docker.io/grafana/grafana:12.1.0"


def compose(*arguments):
    """Runs docker's compose plugin, or the older docker-compose."""
    has_plugin = subprocess.run(["docker", "compose", "version"], capture_output=True).returncode == 0
    if not has_plugin and not shutil.which("docker-compose"):
        pytest.skip("COMPOSE IS NOT TRIED: there is neither docker's plugin nor docker-compose")
    command = ["docker", "compose"] if has_plugin else ["docker-compose"]
    environment = {**os.environ, **VARIABLES}
    done = subprocess.run([*command, "--file", FILE, *arguments], env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.fixture(scope="module")
def services(images):
    """Starts all services whose images are available; Grafana's comes only from a registry."""
    every = compose("config", "--services").split()
    if subprocess.run(["docker", "pull", "--quiet", GRAFANA], capture_output=True).returncode:
        every.remove("grafana")
    try:
        compose("up", "--detach", *every)
        yield every
    finally:
        compose("down", "--volumes")


def fetch(url, seconds=120):
    """Waits for a response and parses it as JSON."""
    end = time.monotonic() + seconds
    while True:
        try:
            with urllib.request.urlopen(url) as answer:
                return json.load(answer)
        except (urllib.error.URLError, OSError):
            assert time.monotonic() < end, url
            time.sleep(0.5)


def test_both_gateways_score(services):
    for port in (7600, 7602):
        done = subprocess.run(
            [os.environ["ASSAY"], "score", "--endpoint", f"http://127.0.0.1:{port}", "--input", ROOT / "docs/model-card.jsonl"],
            capture_output=True, text=True)
        assert done.returncode == 0 and '"scores":[' in done.stdout, done.stderr


def test_prometheus_scrapes_all_targets_and_loads_the_rules(services):
    end = time.monotonic() + 60
    while True:
        targets = fetch("http://127.0.0.1:19090/api/v1/targets")["data"]["activeTargets"]
        if len(targets) == 9 and all(target["health"] == "up" for target in targets):
            break
        assert time.monotonic() < end, targets
        time.sleep(1)
    groups = fetch("http://127.0.0.1:19090/api/v1/rules")["data"]["groups"]
    assert {group["name"] for group in groups} == {"assay", "assay-alerts"}


def test_grafana_has_the_dashboard(services):
    if "grafana" not in services:
        pytest.skip(f"GRAFANA IS NOT TRIED: {GRAFANA} cannot be pulled")
    assert fetch("http://127.0.0.1:13000/api/dashboards/uid/assay")["dashboard"]["title"] == "Assay"
