"""Tests the upgrade from the last released chart and program, in the two steps of docs/upgrade.md."""
import json
import re

import pytest

from commands import Failed, run, until
from load import Load
from release import CHART, RELEASED_CHART, WAIT, Release, Values

VALUES: Values = {}


def images(release: Release, component: str) -> set[str]:
    return {pod["spec"]["containers"][0]["image"] for pod in release.pods(component).values()}


def fingerprints(release: Release) -> set[str]:
    """Returns the fingerprints of the promoted generation."""
    versions = json.loads(release.assay("models", "list", "--json"))["versions"]
    return {version["fingerprint"] for version in versions if version["generation"] == 2}


def test_upgrade_from_the_last_release_with_promoted_weights(prepared: Release) -> None:
    release = prepared
    pinned = release.add_key("pinned", "--generation=2")
    release.deploy({"image.tag": "released", "weights.models.demo.source": "/models/demo/b"}, chart=RELEASED_CHART)

    with Load(release.client(), "b"), Load(release.client(key=pinned), "b"):
        released = fingerprints(release)
        release.helm("upgrade", CHART, "--reuse-values", "--set=image.gateway=assay:tested", *WAIT)
        assert images(release, "gateway") == {"localhost/assay:tested"}
        assert images(release, "shards") == {"localhost/assay:released"}

        release.deploy({"weights.models.demo.source": "/models/demo/b"})
        assert images(release, "shards") == {"localhost/assay:tested"}
        assert released and fingerprints(release) == released, "a running trainer would have stopped"

        release.roll_back(1)
        assert images(release, "gateway") | images(release, "shards") == {"localhost/assay:released"}

    release.deploy()
    release.assert_serves("a")


def test_more_nodes_for_a_statefulset_of_an_older_chart_are_refused_with_a_command_that_helps(prepared: Release) -> None:
    release = prepared
    # Kubernetes has added this to the StatefulSets of charts that named no strategy
    strategy = {"spec": {"updateStrategy": {"rollingUpdate": {"partition": 0}}}}
    release.kubectl("patch", "statefulset", "assay-demo", "--type=merge", "--patch", json.dumps(strategy))

    with pytest.raises(Failed, match="Helm cannot change the update strategy") as refusal:
        release.deploy({"models.demo.nodes": 2})

    run("sh", "-c", re.findall("first run: (kubectl .*')", str(refusal.value))[0])
    release.deploy({"models.demo.nodes": 2}, "--wait=hookOnly", "--no-hooks")
    until(lambda: len(release.pods("shards")) == 4)
