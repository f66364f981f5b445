"""Tests replicas of two pods, and that the dashboards show such a release."""
import json
import subprocess
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from commands import STATE, run, until
from load import Load
from release import ADMIN_PORTS, CHART, TLS, Release, Values

VALUES: Values = {**TLS, "etcd.replicas": 1}
TWO_NODES: Values = {"models.demo.nodes": 2}
REPLICAS = [["assay-demo-0", "assay-demo-1"], ["assay-demo-2", "assay-demo-3"]]
PROMETHEUS = "127.0.0.1:9090"


def replace_replicas(release: Release) -> None:
    """Replaces one replica at a time, as docs/reference/kubernetes.md describes."""
    for pods in REPLICAS:
        release.kubectl("delete", "pod", *pods, "--wait=false")
        # this counts no pod that is ending; kubectl's own wait can hang once a new pod has the old name
        release.wait_for("shards", 4)


def kill_container(release: Release, pod: str) -> None:
    """Kills the container of a pod, and waits until its replica has formed again."""
    restarts = release.restarts(pod)
    container = release.get("pod", pod)["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
    run("ctr", "--address", STATE / "node/containerd.sock", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", container)
    until(lambda: release.restarts(pod) > restarts)
    release.wait_for("shards", 4)


def test_a_replica_grows_from_one_pod_to_two(release: Release) -> None:
    with Load(release.client(), "a"):
        release.deploy(TWO_NODES, "--wait=hookOnly")
        release.kubectl("delete", "pod", "assay-demo-1")
        until(lambda: set(REPLICAS[1]) <= set(release.ready("shards")))
        release.kubectl("delete", "pod", "assay-demo-0")
        release.wait_for("shards", 4)


def test_new_weights_in_place_never_reach_a_pinned_key(release: Release) -> None:
    pinned = release.client(key=release.add_key("pinned", "--generation=1"))
    until(lambda: pinned.outcomes() == {"a"})
    newer = {**TWO_NODES, "models.demo.model": "/models/demo/b", "models.demo.config": "generation = 2"}

    with Load(release.client(), "a", "b"), Load(pinned, "a", "unavailable"):
        release.deploy(newer)
        replace_replicas(release)
        release.assert_serves("b")

        release.roll_back()
        replace_replicas(release)
        until(lambda: pinned.outcomes() == {"a"})


# === Prometheus ===

@pytest.fixture
def prometheus(release: Release, tmp_path: Path) -> Iterator[None]:
    """Runs a Prometheus with the chart's rules that scrapes the release every second."""
    targets = [f"{pod['status']['podIP']}:{port}" for part, port in ADMIN_PORTS.items() for pod in release.pods(part).values()]
    rules = yaml.safe_load((CHART / "files/rules.yaml").read_text())
    for group in rules["groups"]:
        group["interval"] = "1s"
    (tmp_path / "rules.yaml").write_text(yaml.dump(rules))
    scrape = {"job_name": "assay", "static_configs": [{"targets": targets, "labels": {"namespace": release.namespace}}]}
    config = {"global": {"scrape_interval": "1s"}, "rule_files": ["rules.yaml"], "scrape_configs": [scrape]}
    (tmp_path / "prometheus.yaml").write_text(yaml.dump(config))

    flags = [f"--config.file={tmp_path}/prometheus.yaml", f"--storage.tsdb.path={tmp_path}/data", f"--web.listen-address={PROMETHEUS}"]
    with subprocess.Popen(["prometheus", *flags, "--log.level=error"]) as process:
        yield
        process.terminate()


def has_number(query: str) -> bool:
    """Returns true if a series of the query has a number; false while Prometheus is starting."""
    try:
        with urllib.request.urlopen(f"http://{PROMETHEUS}/api/v1/query?{urllib.parse.urlencode({'query': query})}") as response:
            return any(series["value"][1] != "NaN" for series in json.load(response)["data"]["result"])
    except urllib.error.URLError:
        return False


def panel_queries() -> Iterator[str]:
    """Yields the queries of all panels of the dashboards, with values for Grafana's variables."""
    for file in sorted((CHART / "files/dashboards").glob("*.json")):
        for panel in json.loads(file.read_text())["panels"]:
            for target in panel.get("targets", []):
                yield target["expr"].replace("$__rate_interval", "1m").replace("$namespace", ".*").replace("$model", ".*")


@pytest.mark.usefixtures("prometheus")
def test_a_replica_forms_again_after_a_kill_and_every_panel_shows_something(release: Release) -> None:
    empty = set(panel_queries())

    def all_show() -> bool:
        empty.difference_update([query for query in empty if has_number(query)])
        return not empty

    with Load(release.client(), "a"):
        until(lambda: has_number("assay_shard_state"))
        assert sum(release.metric("gateway", r"assay_gateway_tokens_total\{.*\}")) > 0
        kill_container(release, "assay-demo-1")
        try:
            until(all_show, 60)
        except AssertionError:
            pytest.fail(f"these show nothing: {empty}")
    # the certificates of the tests are valid for two days
    assert has_number('ALERTS{alertname="AssayCertificateExpires"}')
    assert not has_number('ALERTS{alertname=~"AssayIsAway|AssayHasNoReplica",alertstate="firing"}')


@pytest.mark.usefixtures("prometheus")
def test_the_panels_of_the_queue_show_calls_that_wait(release: Release) -> None:
    """Gateways sample their queues once a second, so only a long wait is certain to show. Otherwise the panels show 0."""
    queries = [query for query in panel_queries() if "assay_gateway_waiting_" in query]
    assert len(queries) == 2

    with Load(release.client(), "a"):
        release.kubectl("scale", "statefulset/assay-demo", "--replicas=0")
        until(lambda: all(has_number(f"({query}) > 0") for query in queries), 60)
        release.kubectl("scale", "statefulset/assay-demo", "--replicas=2")
