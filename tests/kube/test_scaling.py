"""Tests scaling by value and by an autoscaler. The cluster has no metrics, so an autoscaler acts through its minimum."""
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
