"""Renders the chart with Helm, and finds values in the rendered objects."""
import json
import os
import subprocess
from pathlib import Path

import yaml

ROOT = Path(__file__).resolve().parents[2]
CHART = ROOT / "helm/assay"
VERSION = yaml.safe_load((CHART / "Chart.yaml").read_text())["appVersion"]
EXAMPLES = sorted((CHART / "examples").glob("*.yaml"))
HELM = os.environ.get("HELM", "helm")
QUICK = {"GOMAXPROCS": "1", "GOGC": "off"}  # Helm runs often and briefly
LEAST = {"models": {"m": {}}, "shards": {"model": "owner/name"}}
# the parts of a release "assay" with a model "m", and the objects with their containers
PARTS = {
    "gateway": ("Deployment", "assay-gateway"),
    "shards": ("StatefulSet", "assay-m"),
    "group": ("LeaderWorkerSet", "assay-m"),
    "etcd": ("StatefulSet", "assay-etcd"),
    "test": ("Pod", "assay-test-m"),
    "weights": ("Job", "assay-weights"),
}


class Refused(Exception):
    """The chart refuses the values."""


def helm(*arguments, values=None, program=HELM):
    """Runs Helm and returns its output."""
    given = ["--values", "-"] if values is not None else []
    done = subprocess.run(
        [program, *map(str, arguments), *given], input=json.dumps(values), capture_output=True, text=True,
        env={**os.environ, **QUICK})
    if done.returncode:
        raise Refused(done.stderr)
    return done.stdout


def render(values, *flags, release="assay", chart=CHART, program=HELM):
    """Returns all rendered objects by kind and name."""
    text = helm("template", release, chart, "--namespace", "lab", *flags, values=values, program=program)
    objects = [each for each in yaml.safe_load_all(text) if each]
    by_name = {(each["kind"], each["metadata"]["name"]): each for each in objects}
    assert len(by_name) == len(objects), "two objects have one name"
    return by_name


def pod_template(item):
    """Returns an object's pod template, or the object itself if it is a pod; None if it has none."""
    spec = item.get("spec", {})
    if item["kind"] == "Pod":
        return item
    return spec.get("leaderWorkerTemplate", {}).get("workerTemplate") or spec.get("template")


def files(pod):
    """Returns the files that a pod mounts from its annotations, by name."""
    items = [item for volume in pod["spec"].get("volumes", []) for item in volume.get("downwardAPI", {}).get("items", [])]
    return {item["path"]: pod["metadata"]["annotations"][item["fieldRef"]["fieldPath"].split("'")[1]] for item in items}


def nested(pairs):
    """Converts `{"a.b": 1}` to `{"a": {"b": 1}}`."""
    tree = {}
    for path, value in pairs.items():
        *folders, last = path.split(".")
        place = tree
        for folder in folders:
            place = place.setdefault(folder, {})
        place[last] = value
    return tree


def merged(one, other):
    """Merges values as Helm does."""
    if not (isinstance(one, dict) and isinstance(other, dict)):
        return other
    return {**one, **{key: merged(one[key], value) if key in one else value for key, value in other.items()}}


def look_up(objects, path):
    """Returns the value at a path, or None: `part: key key 0 key` is in the part's container, `part.pod: ...` in its
    pod's spec, `part.template: ...` in its pod template, and `Kind name: ...` in any object."""
    place, keys = path.split(": ") if ": " in path else (path.removesuffix(":"), "")
    part, _, level = place.partition(".") if place.split(".")[0] in PARTS else (place, "", "whole")
    found = objects.get(PARTS.get(part) or tuple(part.split()))
    if found and level != "whole":
        template = pod_template(found)
        found = {"template": template, "pod": template["spec"]}.get(level, template["spec"]["containers"][0])
    for key in keys.split():
        if isinstance(found, list):
            number = int(key)
            found = found[number] if number < len(found) else None
        else:
            found = (found or {}).get(key)
    return found
