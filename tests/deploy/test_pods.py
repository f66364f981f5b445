"""Runs the pods of a release in containers, with the rendered settings, TLS on all connections, and real etcd."""
import json
import os
import random
import shutil
import socket
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from functools import partial

import pytest
import yaml

from certificates import secret
from chart import CHART, ROOT, merged, nested, render
from kubelet import Cluster, docker, until

pytestmark = pytest.mark.xdist_group("engine")
MODEL = ROOT / "tests/golden/gemma2-v4"
VALUES = {
    "models.m": {
        "model": "/models/m/old", "volume": {"persistentVolumeClaim": {"claimName": "golden"}},
        "replicas": 2, "nodes": 2, "tensorParallel": 2, "config": "threads = 1\nmax_batch_tokens = 1024\n",
        "gatewayConfig": "max_length = 1024",
    },
    "gateway.config": '[tenants]\nppo = 3\n\n[limits]\nlame_duck = "5s"\n\n[keys]\nfile = "/etc/assay/keys/keys.toml"\n',
    "gateway.secrets": {"keys": "assay-keys"},
    "gateway.preStopSeconds": 1,
    "gateway.tls.secret": "public",
    "tls.secret": "inner",
    "etcd.image": "assay-test-etcd:1",
    "test.env": [{"name": "ASSAY_API_KEY", "valueFrom": {"secretKeyRef": {"name": "assay-test-key", "key": "key"}}}],
}
# an upgrade to other weights
NEWER = {"models.m.model": "/models/m/new", "models.m.config": VALUES["models.m"]["config"] + "generation = 2\n"}
GATEWAYS = ["assay-gateway-0", "assay-gateway-1"]
COPIES = [["assay-m-0", "assay-m-1"], ["assay-m-2", "assay-m-3"]]
SERVICE = "assay-gateway.lab.svc"
INNER = ["assay-shards", *(f"assay-etcd-{member}.assay-etcd.lab.svc" for member in range(3))]


@pytest.fixture(scope="module")
def release(images, tmp_path_factory):
    folder = tmp_path_factory.mktemp("pods")
    file = folder / "keys.toml"
    key = new_key(file, "ppo")
    secrets = {
        "public": secret(folder / "public", [SERVICE]), "inner": secret(folder / "inner", INNER),
        "assay-keys": {"keys.toml": file.read_text()}, "assay-test-key": {"key": key},
    }
    cluster = Cluster(render(nested(VALUES)), folder, secrets, {"golden": models(folder / "models")})
    try:
        cluster.start("StatefulSet", "assay-etcd")
        shards = cluster.start("StatefulSet", "assay-m")
        gateways = cluster.start("Deployment", "assay-gateway")
        cluster.until_ready([*shards, *gateways])
        yield cluster
    finally:
        cluster.close()


def models(folder):
    """Returns a folder with a model, and the same with a part of its head set to zero, so that all scores differ."""
    shutil.copytree(MODEL, folder / "old")
    shutil.copytree(MODEL, folder / "new")
    file = folder / "new/model.safetensors"
    weights = bytearray(file.read_bytes())
    header = 8 + int.from_bytes(weights[:8], "little")
    start, end = json.loads(weights[8:header])["score.weight"]["data_offsets"]
    weights[header + start:header + (start + end) // 2] = bytes((start + end) // 2 - start)
    file.write_bytes(weights)
    return folder


def new_key(file, tenant, *flags):
    command = [os.environ["ASSAY"], "keys", "create", "--file", file, "--tenant", tenant, *flags]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()


def score(cluster, pods, key, *flags):
    """Returns the arguments and the environment of `assay score` for these gateways."""
    urls = ",".join(f"https://{cluster.pods[pod][0]}:7600" for pod in pods)
    command = [os.environ["ASSAY"], "score", "--endpoint", urls, "--ca", cluster.folder / "public/ca.crt", "--domain", SERVICE, *flags]
    return {"args": command, "env": {**os.environ, "ASSAY_API_KEY": key}}


class Load:
    """Runs `assay score` over all gateways at full speed for the duration of the `with` block."""

    def __init__(self, cluster, folder, *flags, key=None):
        folder.mkdir(exist_ok=True)
        self.output, self.sent, self.stopped = folder / "output.jsonl", 0, threading.Event()
        call = score(cluster, GATEWAYS, key or cluster.secrets["assay-test-key"]["key"], "--retry-for=10m", *flags)
        self.process = subprocess.Popen(**call, stdin=subprocess.PIPE, stdout=self.output.open("w"), text=True)
        self.writing = threading.Thread(target=self.write, daemon=True)

    def answered(self):
        """Returns the size of the output in bytes."""
        assert self.process.poll() is None
        return self.output.stat().st_size

    def __enter__(self):
        self.writing.start()
        until(self.answered)
        return self

    def __exit__(self, error, *_):
        """Checks that each line has one response, in order, and that all have scores."""
        if error:
            return self.process.kill()
        self.stopped.set()
        self.writing.join()
        assert self.process.wait(300) == 0
        answers = [json.loads(line) for line in self.output.read_text().splitlines()]
        assert [answer["id"] for answer in answers] == list(range(self.sent))
        assert all(answer["status"] == ["ok"] for answer in answers)

    def write(self):
        while not self.stopped.is_set():
            # all conversations differ, so that none comes from the cache
            ids = {"input_ids": [2, *random.Random(self.sent).choices(range(10, 400), k=59)]}
            text = {"messages": [{"role": "user", "content": f"{self.sent}?"}, {"role": "assistant", "content": "No."}]}
            self.process.stdin.write(json.dumps({"id": self.sent, **(ids if self.sent % 10 else text)}) + "\n")
            self.sent += 1
        self.process.stdin.close()


def test_the_helm_test_pod_gets_scores(release):
    release.start("Pod", "assay-test")
    status = docker("wait", "assay-test")
    answers = [json.loads(line) for line in docker("logs", "assay-test").splitlines() if line.startswith("{")]
    assert status == "0" and [answer["id"] for answer in answers] == ["right", "wrong"], release.log("assay-test")


def test_a_gateway_leaves_under_load_and_no_answer_is_lost(release, tmp_path):
    address, _ = release.pods["assay-gateway-0"]
    takes_calls_unready = []

    def watch():
        while release.asks("assay-gateway-0"):
            time.sleep(0.05)
        with socket.socket() as dialed:
            takes_calls_unready.append(dialed.connect_ex((address, 7600)) == 0)

    with Load(release, tmp_path):
        watching = threading.Thread(target=watch, daemon=True)
        watching.start()
        assert release.delete("assay-gateway-0") == 0, "it gave up what it had accepted"
        watching.join(10)
    assert takes_calls_unready == [True], "readiness falls before the listener closes"
    docker("start", "assay-gateway-0")
    release.until_ready(["assay-gateway-0"])


def test_a_group_forms_again_when_a_container_was_killed(release, tmp_path):
    with Load(release, tmp_path):
        docker("kill", "assay-m-1")
        until(lambda: not release.asks("assay-m-0"))
        docker("start", "assay-m-1")
        release.until_ready(["assay-m-0", "assay-m-1"])


def test_a_rollout_under_load_loses_nothing(release, tmp_path):
    """Replaces one replica at a time, as docs/kubernetes.md describes for replicas of several pods."""
    with Load(release, tmp_path):
        for copy in COPIES:
            assert release.replace("StatefulSet", "assay-m", copy) == [0, 0], "it gave up what it had accepted"


def scores(release, key):
    """Returns true if every gateway scores with this key."""
    calls = [score(release, [pod], key, "--retry-for=1s", "--input", ROOT / "docs/model-card.jsonl") for pod in GATEWAYS]
    return all(subprocess.run(**call, capture_output=True).returncode == 0 for call in calls)


def grant(release, file, tenant, *flags):
    """Adds a key to the release's Secret and waits until all gateways accept it."""
    file.write_text(release.secrets["assay-keys"]["keys.toml"])
    key = new_key(file, tenant, *flags)
    release.change("assay-keys", {"keys.toml": file.read_text()})
    until(lambda: scores(release, key))
    return key


def test_gateways_reload_changed_keys(release, tmp_path):
    before = release.secrets["assay-keys"]
    key = grant(release, tmp_path / "keys.toml", "late")
    release.change("assay-keys", before)
    until(lambda: not scores(release, key))


def test_new_weights_never_reach_a_pinned_run(release, tmp_path):
    """Tests `helm upgrade` to other weights, one replica at a time, and `helm rollback`, during two runs. One run has a
    key for the old weights, and would end at the first score of the new ones. The other accepts both."""
    pinned = grant(release, tmp_path / "keys.toml", "pinned", "--generation=1")
    old, new = release.objects, render(merged(nested(VALUES), nested(NEWER)))
    stats = tmp_path / "stats.json"
    with Load(release, tmp_path / "pinned", key=pinned), Load(release, tmp_path / "any", "--mixed-versions", "--stats", stats):
        for objects in (new, old):
            release.objects = objects
            for copy in COPIES:
                release.replace("StatefulSet", "assay-m", copy)
            until(lambda: scores(release, pinned) == (objects is old))
    assert len(json.loads(stats.read_text())["fingerprint"].split(",")) == 2


# === Prometheus ===

def queries():
    """Yields the title and query of every panel of the dashboards, with values for Grafana's variables."""
    for file in sorted((CHART / "files/dashboards").glob("*.json")):
        for panel in json.loads(file.read_text())["panels"]:
            for target in panel.get("targets", []):
                query = target["expr"].replace("$__rate_interval", "1m")
                yield f"{panel['title']} {target['refId']}", query.replace("$namespace", ".*").replace("$model", ".*")


@pytest.fixture
def prometheus(release, tmp_path):
    """Runs a real Prometheus that scrapes the release every second. Returns a function to query it."""
    ports = {"gateway": 7601, "m": 7611, "etcd": 2381}
    targets = [f"{address}:{ports[pod.split('-')[1]]}" for pod, (address, _) in release.pods.items() if pod != "assay-test"]
    rules = yaml.safe_load((CHART / "files/rules.yaml").read_text())
    for group in rules["groups"]:
        group["interval"] = "1s"
    (tmp_path / "rules.yaml").write_text(yaml.dump(rules))
    (tmp_path / "prometheus.yaml").write_text(yaml.dump({
        "global": {"scrape_interval": "1s"}, "rule_files": ["rules.yaml"],
        "scrape_configs": [{"job_name": "assay", "static_configs": [{"targets": targets, "labels": {"namespace": "lab"}}]}]}))
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        address = "127.0.0.1:%d" % free.getsockname()[1]
    process = subprocess.Popen([
        "prometheus", f"--config.file={tmp_path}/prometheus.yaml", f"--storage.tsdb.path={tmp_path}/data",
        f"--web.listen-address={address}", "--log.level=error"])
    yield partial(ask, address)
    process.terminate()
    process.wait()


def ask(address, query):
    """Returns the series of a query that have a number; none while Prometheus is starting."""
    try:
        with urllib.request.urlopen(f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': query})}") as answer:
            return [series for series in json.load(answer)["data"]["result"] if series["value"][1] != "NaN"]
    except urllib.error.URLError:
        return []


def test_every_panel_shows_something(release, prometheus, tmp_path):
    missing = dict(queries())

    def all_show():
        for panel in [panel for panel, query in missing.items() if prometheus(query)]:
            del missing[panel]
        return not missing

    with Load(release, tmp_path):
        docker("restart", "--time", 0, "assay-m-1")  # ends an epoch, for the panels about that
        try:
            until(all_show, 180)
        except AssertionError:
            pytest.fail(f"these show nothing: {missing}")
    assert not prometheus('ALERTS{alertname=~"AssayIsAway|AssayHasNoReplica",alertstate="firing"}')
