"""Tests what changes with the size of a fleet: the budget for drains, and the size of a rollout."""
from typing import Any

import pytest

import schemas
from chart import render

GATES = ["MaxUnavailableStatefulSet"]


def spec(kind: str, model: dict[str, Any], gates: list[str], version: str = "1.36.0") -> Any:
    values = {"models": {"m": {"model": "owner/name", **model}}, "featureGates": gates}
    item = render(values, "--kube-version", version)[kind, "assay-m"]
    assert not schemas.problems(item, schemas.VERSIONS[-1])
    return item["spec"]


@pytest.mark.parametrize(("model", "budget"), [
    ({"replicas": 10}, 1),
    ({"replicas": 6, "nodes": 2, "tensorParallel": 2}, 1),
    ({"replicas": 11}, "10%"),
    ({"replicas": 2, "autoscaling": {"maxReplicas": 60}}, "10%"),
])
def test_a_tenth_of_a_large_fleet_may_be_drained(model: dict[str, Any], budget: int | str) -> None:
    assert spec("PodDisruptionBudget", model, [])["maxUnavailable"] == budget


@pytest.mark.parametrize(("replicas", "size"), [(10, None), (11, {"maxUnavailable": 2}), (60, {"maxUnavailable": 6})])
def test_a_rollout_replaces_a_tenth_where_the_kind_can(replicas: int, size: dict[str, int] | None) -> None:
    group = spec("LeaderWorkerSet", {"replicas": replicas, "kind": "LeaderWorkerSet"}, [])
    assert group.get("rolloutStrategy", {}).get("rollingUpdateConfiguration") == size
    assert spec("StatefulSet", {"replicas": replicas}, GATES)["updateStrategy"].get("rollingUpdate") == size
    assert spec("StatefulSet", {"replicas": replicas}, [])["updateStrategy"] == {"type": "RollingUpdate"}
    assert spec("StatefulSet", {"replicas": replicas}, [], "1.37.0-eks.1")["updateStrategy"].get("rollingUpdate") == size
