"""Tests drains and an upgrade of twelve ready replicas under load, beside a pod that never gets a node."""
import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

import pytest

from commands import ROOT, Failed, run, until
from load import Load
from release import Release, Values

READY = 12
PENDING = "assay-demo-6"
VALUES: Values = {
    "etcd.replicas": 1,
    "models.demo.replicas": READY + 1,
    "models.demo.config": 'threads = 2\nprefix_cache = "4MiB"',
}
NO_WAIT = "--wait=hookOnly"


@pytest.fixture(scope="module")
def fleet(prepared: Release) -> Iterator[Release]:
    """An installed release whose pod PENDING the scheduler cannot place, as if no GPU were free."""
    common = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "no-node"}}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods/binding"]}
    condition = f"request.namespace != '{prepared.namespace}' || request.name != '{PENDING}'"
    policy = {"matchConstraints": {"resourceRules": [rule]}, "validations": [{"expression": condition}]}
    binding = {"policyName": "no-node", "validationActions": ["Deny"]}
    prepared.apply({**common, "kind": "ValidatingAdmissionPolicy", "spec": policy})
    prepared.apply({**common, "kind": "ValidatingAdmissionPolicyBinding", "spec": binding})

    prepared.deploy({"models.demo.replicas": 1})
    prepared.deploy(None, NO_WAIT)
    prepared.wait_for("shards", READY)
    yield prepared
    run("kubectl", "delete", "validatingadmissionpolicybinding,validatingadmissionpolicy", "no-node")


@contextmanager
def trainer(release: Release) -> Iterator[None]:
    """Runs Assay's reward function for TRL during a `with` block. All of its steps must get the same rewards."""
    command = [sys.executable, str(ROOT / "tests/src/cluster/trainer.py"), "demo", f"http://{release.host}:7600"]
    variables = {"ASSAY_API_KEY": release.key, "PYTHONPATH": str(ROOT / "clients/python/src")}
    steps = release.folder / "steps.txt"
    with steps.open("w") as output, subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=output) as process:
        until(steps.read_text)
        yield
    assert process.returncode == 0
    assert len(set(steps.read_text().splitlines())) == 1


def evict(release: Release, pod: str) -> bool:
    """Evicts a pod as `kubectl drain` does. Returns false if the budget forbids that now."""
    eviction = json.dumps({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}})
    path = f"/api/v1/namespaces/{release.namespace}/pods/{pod}/eviction"
    try:
        run("kubectl", "create", "--raw", path, "--filename", "-", stdin=eviction)
    except Failed as error:
        assert "disruption budget" in str(error)
        return False
    return True


def outdated(release: Release) -> list[int]:
    """Returns the ordinals of the shards that lack the annotation of the upgrade."""
    pods = release.pods("shards").items()
    return sorted(int(name.rsplit("-", 1)[1]) for name, pod in pods if "upgraded" not in pod["metadata"]["annotations"])


def test_a_pending_pod_does_not_block_evictions(fleet: Release) -> None:
    before = fleet.uids("shards")
    with Load(fleet.client(), "a"), trainer(fleet):
        until(lambda: evict(fleet, fleet.ready("gateway")[0]))
        for pod in ("assay-demo-0", "assay-demo-5", "assay-demo-12"):
            until(partial(evict, fleet, pod))
        fleet.wait_for("shards", READY)
        fleet.wait_for("gateway", 2)

    assert len(before - fleet.uids("shards")) == 3
    assert fleet.get("pod", PENDING)["status"]["phase"] == "Pending"
    assert fleet.get("poddisruptionbudget", "assay-demo")["status"]["desiredHealthy"] == READY - 1


def test_an_upgrade_is_finished_past_the_pending_pod_as_the_manual_says(fleet: Release) -> None:
    annotations = {"upgraded": "yes"}
    gateways = fleet.uids("gateway")
    with Load(fleet.client(), "a"), trainer(fleet):
        fleet.deploy({"shards.podAnnotations": annotations, "gateway.podAnnotations": annotations}, NO_WAIT)
        until(lambda: outdated(fleet) == list(range(6)) and PENDING in fleet.pods("shards"), 300)

        for ordinal in reversed(range(6)):
            fleet.kubectl("delete", "pod", f"assay-demo-{ordinal}")
            fleet.wait_for("shards", READY)

    assert outdated(fleet) == []
    assert not gateways & fleet.uids("gateway")
