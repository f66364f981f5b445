"""Tests that a release serves the weights that its values name, or fails and says why."""
import json

import pytest

from commands import Failed, until
from load import Load
from release import Release, Values

VALUES: Values = {"etcd.replicas": 1}
IN_PLACE: Values = {"models.demo.model": "/models/demo/b", "models.demo.config": "generation = 20"}


def weights(checkpoint: str) -> Values:
    return {"weights.models.demo.source": f"/models/demo/{checkpoint}"}


def test_a_rollback_needs_no_key_if_no_weights_were_promoted(release: Release) -> None:
    release.deploy({"weights.env": []})
    release.deploy()
    release.roll_back()
    release.assert_serves("a")


def test_new_weights_by_value_and_rollbacks(release: Release) -> None:
    without_weights = release.revision() - 1
    pods = release.uids("shards") | release.uids("gateway")

    with Load(release.client(), "a", "b", "c"):
        for checkpoint in "bc":
            release.deploy(weights(checkpoint))
            release.assert_serves(checkpoint)
        release.roll_back()
        release.assert_serves("b")
        release.roll_back(without_weights)
        release.assert_serves("a")

    assert release.uids("shards") | release.uids("gateway") == pods


def test_the_model_is_served_again_when_its_weights_leave_the_values(release: Release) -> None:
    release.deploy(weights("c"))
    with pytest.raises(Failed, match="weights.env is missing: etcd has a promotion of other weights for demo"):
        release.deploy({"weights.env": []})

    with Load(release.client(), "c", "a"):
        release.deploy()
        release.assert_serves("a")


def test_weights_in_place_are_served_after_a_promotion(release: Release) -> None:
    release.deploy(weights("c"))
    with Load(release.client(), "c", "b"):
        release.deploy(IN_PLACE)
        release.assert_serves("b")


def test_a_missing_folder_fails_the_upgrade_at_once_with_the_reason(release: Release) -> None:
    with Load(release.client(), "b"):
        with pytest.raises(Failed, match="/models/demo/missing"):
            release.deploy({**IN_PLACE, **weights("missing")}, "--timeout=1m")
        assert release.get("job", "assay-weights")["status"]["conditions"][0]["reason"] == "PodFailurePolicy"
        release.roll_back()

    assert not release.get("jobs")["items"], "the Job of the failed revision is left"
    versions = json.loads(release.assay("models", "list", "--json"))["versions"]
    assert not [version for version in versions if version["problems"]]


def test_a_wrong_key_fails_the_upgrade_at_once(release: Release) -> None:
    wrong: Values = {"weights.env": [{"name": "ASSAY_API_KEY", "value": "wrong"}]}
    with pytest.raises(Failed, match="expected authorization"):
        release.deploy({**IN_PLACE, **weights("c"), **wrong}, "--timeout=1m")
    assert release.get("job", "assay-weights")["status"]["conditions"][0]["reason"] == "PodFailurePolicy"
    release.assert_serves("b")


def test_uninstall_and_install_with_the_old_disks(release: Release) -> None:
    release.deploy({**IN_PLACE, **weights("c")})
    release.helm("test")
    release.helm("uninstall", "--wait")

    # what docs/guide/kubernetes.md says that it leaves
    kinds = "all,configmap,pvc,networkpolicy,poddisruptionbudget"
    left = {"configmap/assay-state", "persistentvolumeclaim/data-assay-etcd-0", "pod/assay-test-demo", "pod/assay-status-test"}
    until(lambda: set(release.kubectl("get", kinds, "--selector=app.kubernetes.io/instance=assay", "--output=name").split()) == left)

    with pytest.raises(Failed, match="etcd cannot change from 1 to 3 nodes"):
        release.deploy({"etcd.replicas": 3})
    release.deploy()
    release.assert_serves("a")
