"""Tests changes of a release's pods, with TLS on all connections."""
import json
import ssl
import time
from dataclasses import replace

import pytest

import volumes
from checkpoints import HUB_MODEL
from commands import Failed, until
from load import Load
from release import TLS, Release, Values

LABELS: Values = {"commonLabels.team": "rl", "gateway.podLabels.tier": "front", "etcd.podAnnotations.backup": "no"}
VALUES: Values = {**TLS, **LABELS, "etcd.replicas": 1}
CLAIM = {"persistentVolumeClaim": {"claimName": "models"}}


def evict(release: Release, pod: str) -> None:
    eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}}
    path = f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction"
    release.kubectl("create", "--raw", path, "--filename", "-", stdin=json.dumps(eviction))


def test_helm_test_gets_scores(release: Release) -> None:
    logs = release.helm("test", "--logs")
    assert logs.count('"status":["ok"]') == 2
    assert "error on known answers: 0.000 (known_answers.jsonl: passed)" in logs


def test_pods_have_the_labels_and_annotations_of_the_values(release: Release) -> None:
    assert not release.get("pods", "--selector=team!=rl")["items"]
    assert {pod["metadata"]["name"] for pod in release.get("pods", "--selector=tier=front")["items"]} == set(release.ready("gateway"))
    assert release.pods("etcd")["assay-etcd-0"]["metadata"]["annotations"]["backup"] == "no"


def test_the_files_of_a_models_volume_stay_as_they_are(release: Release) -> None:
    folder = volumes.FOLDER / release.namespace / "models"
    files = [path.stat() for path in (folder, *folder.rglob("*"))]
    assert {file.st_gid for file in files} == {volumes.FOLDER.stat().st_gid}
    assert {file.st_mode & 0o7777 for file in files} == {0o644, 0o755}


def test_evictions_lose_nothing_and_leave_one_pod(release: Release) -> None:
    with Load(release.client(), "a"):
        for component in ("gateway", "shards"):
            first, second = release.ready(component)
            evict(release, first)
            with pytest.raises(Failed, match="disruption budget"):
                evict(release, second)
        for component in ("gateway", "shards"):
            release.wait_for(component, 2)


def test_a_gateway_tells_clients_to_close_their_connections_before_it_ends(release: Release) -> None:
    with Load(replace(release.client(), checks_connection=False), "a"):
        for pod in release.ready("gateway"):
            release.kubectl("delete", "pod", pod)
            release.wait_for("gateway", 2)


def test_gateways_reload_changed_keys(release: Release) -> None:
    before = (release.folder / "keys.toml").read_text()
    client = release.client(key=release.add_key("late"))
    until(lambda: client.outcomes() == {"a"})

    release.set_secret("keys", {"keys.toml": before})
    until(lambda: client.outcomes() == {"401"})


def test_renewed_certificates_are_used_without_a_restart(release: Release) -> None:
    in_a_week = time.time() + 7 * 86400

    def are_renewed(component: str) -> bool:
        expiries = release.metric(component, r'assay_tls_certificate_expiry_timestamp_seconds\{.*certificate".*\}')
        return min(expiries) > in_a_week

    assert not are_renewed("gateway") and not are_renewed("shards")
    with Load(release.client(), "a"):
        release.issue_certificates(days=20)
        until(lambda: are_renewed("gateway") and are_renewed("shards"))

    assert ssl.get_server_certificate((release.host, 7600)) == (release.folder / "public/tls.crt").read_text()
    assert not any(release.restarts(pod) for pod in release.ready("gateway"))


def test_old_gateways_keep_their_settings_after_a_typo(release: Release) -> None:
    old = release.ready("gateway")

    with Load(release.client(), "a"):
        release.deploy({"gateway.config": "typo = 1"}, "--wait=hookOnly")
        [new] = until(lambda: release.pods("gateway").keys() - old)
        until(lambda: release.restarts(new))
        assert "unknown field `typo`" in release.kubectl("logs", new)

        for pod in old:
            release.kubectl("delete", "pod", pod, "--wait=false")
            release.wait_for("gateway", 2)
        release.roll_back()


def test_a_typo_in_the_settings_of_shards_reaches_no_pod(release: Release) -> None:
    with Load(release.client(), "a"):
        with pytest.raises(Failed, match="unknown field `typo`"):
            release.deploy({"models.demo.config": "typo = 1"})

        release.kubectl("delete", "pod", "assay-demo-0")
        release.wait_for("shards", 2)


def test_several_models_on_one_claim_also_from_the_hubs_cache(release: Release) -> None:
    offline = [{"name": "HF_HUB_OFFLINE", "value": "1"}]
    changes = {
        "models.two": {"model": "/models/two/b", "volume": CLAIM},
        # the user's variables replace the chart's
        "models.hub": {"model": HUB_MODEL, "volume": CLAIM, "env": [*offline, {"name": "HF_HUB_CACHE", "value": "/models/hub/"}]},
        "gateway.env": [*offline, {"name": "HF_HUB_CACHE", "value": "/models/.hub/"}],
    }
    with Load(release.client(), "a"):
        release.deploy(changes)
        until(lambda: len(release.get("pods", "--selector=app.kubernetes.io/component=gateway")["items"]) == 2)

    release.assert_serves("b", model="two")
    release.assert_serves("c", model="hub")
    assert release.helm("test", "--logs").count('"status":["ok"]') == 6
