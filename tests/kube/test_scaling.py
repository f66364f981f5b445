"""Tests scaling by value and by an autoscaler. The cluster has no metrics, so an autoscaler acts through its minimum."""
from concurrent.futures import ThreadPoolExecutor

import pytest

from commands import Failed, until
from load import Load
from release import Release, Values

VALUES: Values = {"etcd.replicas": 1}


def gateways(release: Release) -> int:
    return int(release.get("deployment", "assay-gateway")["spec"]["replicas"])


def autoscaled(minimum: int) -> Values:
    return {"gateway.replicas": minimum, "gateway.autoscaling.maxReplicas": 9}


def test_shards_scale_by_value(release: Release) -> None:
    with Load(release.client(), "a"):
        for replicas in (3, 1):
            release.deploy({"models.demo.replicas": replicas})
            release.wait_for("shards", replicas)


def test_calls_wait_while_the_only_replica_gets_other_settings(release: Release) -> None:
    pods = release.uids("shards")
    with Load(release.client(), "a"):
        release.deploy({"models.demo.replicas": 1, "models.demo.config": "threads = 1"})
    assert len(pods) == 1 and release.uids("shards") != pods


def test_a_model_sleeps_and_wakes_through_the_service(release: Release) -> None:
    with Load(release.client(), "a"):
        release.assay("models", "sleep")
        # new gateways have never seen the model awake
        release.kubectl("rollout", "restart", "deployment/assay-gateway")
        release.kubectl("rollout", "status", "deployment/assay-gateway", "--timeout=1m")
        release.assay("models", "wake")


def test_calls_wait_for_a_model_that_scales_from_zero(release: Release) -> None:
    def waiting_tokens() -> float:
        """Returns the number that the chart's ScaledObject asks for."""
        return sum(release.metric("gateway", r'assay_gateway_waiting_tokens\{.*model="demo".*\}'))

    release.deploy({"models.demo.replicas": 0})
    until(lambda: not release.get("pods", "--selector=app.kubernetes.io/component=shards")["items"])
    release.kubectl("rollout", "restart", "deployment/assay-gateway")
    release.kubectl("rollout", "status", "deployment/assay-gateway", "--timeout=1m")
    until(lambda: len(release.get("pods", "--selector=app.kubernetes.io/component=gateway")["items"]) == 2)

    with ThreadPoolExecutor() as threads:
        call = threads.submit(release.client().ask_once)
        until(lambda: waiting_tokens() or call.done(), 30)
        assert not call.done(), call.result()
        release.deploy()
        assert call.result() == "a"


def test_an_autoscalers_number_survives_upgrades_and_a_rollback(release: Release) -> None:
    with Load(release.client(), "a"):
        # until the autoscaler acts, the number is Helm's own, and leaving it out would mean 1
        pods = release.uids("gateway")
        for _ in range(2):
            release.deploy(autoscaled(2))
            assert release.uids("gateway") == pods

        release.deploy(autoscaled(3))
        until(lambda: gateways(release) == 3)
        release.deploy(autoscaled(3))
        with_three = release.revision()
        release.deploy(autoscaled(4))
        until(lambda: gateways(release) == 4)
        release.deploy(autoscaled(4))
        pods = release.uids("gateway")

        release.roll_back(with_three)
        assert release.uids("gateway") == pods

        # the method of Helm 3
        release.deploy(autoscaled(3), "--server-side=false")
        release.roll_back(with_three, "--server-side=false")
        assert release.uids("gateway") == pods


def test_a_quota_admits_the_pods_of_hooks(release: Release) -> None:
    quota = {"apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "memory"}, "spec": {"hard": {"limits.memory": "1Gi"}}}
    release.deploy(autoscaled(3))
    release.wait_for("shards", 2)
    release.apply(quota)
    until(lambda: release.get("resourcequota", "memory").get("status"))
    with pytest.raises(Failed, match="must specify limits.memory"):
        release.helm("test")

    limits = {f"{hook}.resources.limits.memory": "256Mi" for hook in ("test", "weights")}
    release.deploy({**autoscaled(3), **limits, "weights.models.demo.source": "/models/demo/b"})
    release.helm("test")
    release.assert_serves("b")
    release.kubectl("delete", "resourcequota", "memory")
