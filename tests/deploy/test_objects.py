"""Tests that all rendered objects, for the examples and for random values, are valid and consistent: referenced names
exist, selectors match, and ports are open only to the pods that need them."""
import random
import re
import tomllib

import pytest
import yaml

import schemas
from chart import EXAMPLES, LEAST, Refused, files, helm, merged, nested, pod_template, render, CHART
from schemas import VERSIONS
from test_values import TABLE

DRAWN = 150


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.stem)
def test_examples(example):
    values = yaml.safe_load(example.read_text())
    assert "1 chart(s) linted, 0 chart(s) failed" in helm("lint", "--strict", CHART, values=values)
    objects = render(values)
    fits_together(objects)
    for version in VERSIONS:
        for name, item in objects.items():
            assert not (problems := schemas.problems(item, version)), (version, name, problems)


def test_random_values():
    """A random combination of the table's rows either renders to valid objects for any Kubernetes version, or is
    refused by the chart with a message."""
    drawn, refused = random.Random(13), 0
    settings = [row for row in TABLE if not row[0].keys() & {"image.tag"}]
    for _ in range(DRAWN):
        values = merged(LEAST, nested({"gateway.allowOpen": True}))
        for row in drawn.sample(settings, drawn.randint(2, 12)):
            values = merged(values, nested(row[0]))
        version = drawn.choice(VERSIONS)
        try:
            objects = render(values, "--kube-version", f"1.{version}.0")
        except Refused as error:
            refused += 1
            assert re.search("execution error at .*models.m|at '.*tls': 'not' failed", str(error)), (str(error), yaml.dump(values))
            continue
        try:
            fits_together(objects)
            for name, item in objects.items():
                assert not (problems := schemas.problems(item, version)), (version, name, problems)
        except AssertionError:
            print(yaml.dump(values))
            raise
    assert refused < DRAWN / 2, "most of the draws must render"


# === pod security and network policies ===

@pytest.mark.parametrize("values, policy", [
    ({}, "restricted"),
    ({"shards.volume": {"persistentVolumeClaim": {"claimName": "c"}}}, "restricted"),
    ({"shards.volume": {"nfs": {"server": "s", "path": "/"}}}, "baseline"),
    ({"shards.volume": {"hostPath": {"path": "/x"}}}, "privileged"),
    ({"shards.rdma": "rdma/ib", "shards.device": "cuda"}, "privileged"),
])
def test_pods_run_under_the_policy_that_notes_name(values, policy):
    values = merged(LEAST, nested(values))
    pods = [pod_template(item) for item in render(values).values() if pod_template(item)]
    policies = ["restricted", "baseline", "privileged"]
    assert max(map(needs, pods), key=policies.index) == policy
    notes = helm("install", "assay", CHART, "--dry-run=client", values=values).partition("\nNOTES:")[2]
    assert re.findall("enforce=([a-z]+)", notes) == ([] if policy == "restricted" else [policy])


def needs(pod):
    """Returns the strictest of Kubernetes' Pod Security Standards that admits a pod."""
    spec = pod["spec"]
    kinds = {kind for volume in spec.get("volumes", []) for kind in volume if kind != "name"}
    rules = [container["securityContext"] for container in spec.get("initContainers", []) + spec["containers"]]
    if "hostPath" in kinds or any("add" in each["capabilities"] for each in rules):
        return "privileged"
    is_strict = spec["securityContext"]["runAsNonRoot"] and spec["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    is_strict &= all(not each["allowPrivilegeEscalation"] and each["capabilities"]["drop"] == ["ALL"] for each in rules)
    of_storage = {"persistentVolumeClaim", "emptyDir", "ephemeral", "csi", "configMap", "secret", "projected", "downwardAPI"}
    return "restricted" if is_strict and kinds <= of_storage else "baseline"


def test_network_policies_allow_only_the_documented_connections():
    """Only the connections of docs/reference/cluster.md#ports are allowed. Tests a model with one pod per replica, and one with two."""
    scrapers = [{"podSelector": {"matchLabels": {"app": "prometheus"}}}]
    objects = render(merged(LEAST, {
        "models": {"n": {"nodes": 2, "tensorParallel": 2, "replicas": 2}}, "networkPolicy": {"scrapers": scrapers}}))
    pods = {"prometheus": {"app": "prometheus"}, "stranger": {}}
    for name in ("gateway", "etcd", "m"):
        pods[name] = labels(pod_template(objects["Deployment" if name == "gateway" else "StatefulSet", f"assay-{name}"]))
    for index in range(4):
        pods[f"n{index}"] = {**labels(pod_template(objects["StatefulSet", "assay-n"])), "apps.kubernetes.io/pod-index": str(index)}
    found = {
        (source, target, port["port"] if port else "any") for (kind, _), policy in objects.items() if kind == "NetworkPolicy"
        for target in pods if selects(policy["spec"]["podSelector"], pods[target])
        for rule in policy["spec"]["ingress"] for port in rule.get("ports", [None])
        for source in pods if "from" not in rule or any(selects(peer["podSelector"], pods[source]) for peer in rule["from"])}
    n = ["n0", "n1", "n2", "n3"]
    assert found == {
        *((each, "gateway", 7600) for each in pods),
        *(("gateway", each, 7610) for each in ["m", *n]), ("m", "m", 7610), *((one, other, 7610) for one in n for other in n),
        *((one, other, "any") for copy in (n[:2], n[2:]) for one in copy for other in copy),
        *((each, "etcd", 2379) for each in ["gateway", "etcd", "m", *n]), ("etcd", "etcd", 2380), ("etcd", "etcd", 2382),
        ("prometheus", "gateway", 7601), ("prometheus", "etcd", 2381), *(("prometheus", each, 7611) for each in ["m", *n])}


def selects(selector, its):
    """Returns true if a selector matches these labels."""
    return selector.get("matchLabels", {}).items() <= its.items() and all(
        rule["operator"] == "In" and its.get(rule["key"]) in rule["values"] for rule in selector.get("matchExpressions", []))


# === consistency between objects ===

def fits_together(objects):
    """Checks references between objects, which schemas cannot."""
    pods = {name: pod_template(item) for name, item in objects.items() if pod_template(item)}
    for name, pod in pods.items():
        volumes(objects, name, pod["spec"])
        for file, text in files(pod).items():
            if file.endswith(".toml"):
                tomllib.loads(text)
    for (kind, name), item in objects.items():
        spec = item.get("spec", {})
        if kind in ("Deployment", "StatefulSet"):
            assert spec["selector"]["matchLabels"].items() <= labels(pods[kind, name]).items()
        elif kind in ("PodDisruptionBudget", "Service"):
            selector = spec["selector"].get("matchLabels", spec["selector"])
            chosen = selected(pods, selector)
            assert len(chosen) == 1, (kind, name, chosen)
            names = {port["name"] for port in ports(pods[chosen[0]])} | {port["containerPort"] for port in ports(pods[chosen[0]])}
            assert all(port.get("targetPort", port["port"]) in names for port in spec.get("ports", []))
        elif kind in ("ScaledObject", "HorizontalPodAutoscaler"):
            target = spec["scaleTargetRef"]
            assert "replicas" not in objects[target["kind"], target["name"]]["spec"], "two would decide"
    policies(objects, pods)


def volumes(objects, name, spec):
    """Checks that each mount has a volume, each volume is mounted, and ConfigMaps exist."""
    declared = {volume["name"] for volume in spec.get("volumes", [])}
    declared |= {claim["metadata"]["name"] for claim in objects[name]["spec"].get("volumeClaimTemplates", [])}
    mounted = {mount["name"] for container in spec["containers"] for mount in container["volumeMounts"]}
    assert declared == mounted, name
    for container in spec["containers"]:
        paths = [mount["mountPath"] for mount in container["volumeMounts"]]
        assert len(set(paths)) == len(paths)
        variables = [variable["name"] for variable in container.get("env", [])]
        assert len(set(variables)) == len(variables), "Helm 4 refuses duplicates"
        assert ":" in container["image"].split("/")[-1], "an image without a tag is any"
    for volume in spec.get("volumes", []):
        assert len(volume) == 2, volume
        assert "configMap" not in volume or ("ConfigMap", volume["configMap"]["name"]) in objects


def policies(objects, pods):
    """Checks that a network policy, if there are any, has each declared port of each pod."""
    found = [item["spec"] for (kind, _), item in objects.items() if kind == "NetworkPolicy"]
    for name, pod in pods.items():
        own = [policy for policy in found if policy["podSelector"]["matchLabels"].items() <= labels(pod).items()]
        named = {port["port"] for policy in own for rule in policy["ingress"] for port in rule.get("ports", [])}
        assert not found or named == {port["containerPort"] for port in ports(pod)}, name


def selected(pods, selector):
    return [name for name, pod in pods.items() if selector.items() <= labels(pod).items()]


def labels(pod):
    return pod["metadata"]["labels"]


def ports(pod):
    return [port for container in pod["spec"]["containers"] for port in container.get("ports", [])]
