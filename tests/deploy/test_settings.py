"""Tests that the program accepts the settings and flags that the chart renders for the examples."""
import os
import re
import subprocess
import tomllib

import pytest
import yaml

from chart import CHART, EXAMPLES, pod_template, render


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: path.stem)
def test_the_program_accepts_the_rendered_settings_and_flags(example, tmp_path):
    objects = render(yaml.safe_load(example.read_text()))
    for name, text in objects["ConfigMap", "assay-config"]["data"].items():
        if not name.endswith(".toml"):
            continue
        service = name.split("-")[0].removesuffix(".toml")
        # the model of a shard is set by a flag
        model = 'model = "owner/name"\n' if service == "shard" else ""
        (tmp_path / name).write_text(model + text)
        done = subprocess.run([os.environ["ASSAY"], "config", "check", service, tmp_path / name], capture_output=True, text=True)
        assert done.returncode == 0 or "No such file" in done.stderr, done.stderr
    for item in objects.values():
        container = (pod_template(item) or {"spec": {"containers": [{}]}})["spec"]["containers"][0]
        if container.get("command", [""])[0] == "assay":
            said = subprocess.run([os.environ["ASSAY"], container["command"][1], "--help"], capture_output=True, text=True).stdout
            flags = {word.split("=")[0] for word in container["args"]}
            assert not [flag for flag in flags if f"{flag} " not in said], flags


def test_pods_have_the_time_that_the_program_takes_to_drain():
    def default(service, table, key):
        shown = subprocess.run([os.environ["ASSAY"], "config", "show", service], check=True, capture_output=True, text=True).stdout
        number, unit = re.fullmatch("([0-9]+)(s|m)", tomllib.loads(shown)[table][key]).groups()
        return int(number) * {"s": 1, "m": 60}[unit]

    values = yaml.safe_load((CHART / "values.yaml").read_text())
    gateway = values["gateway"]
    drain = gateway["preStopSeconds"] + default("gateway", "limits", "lame_duck") + default("gateway", "limits", "drain")
    assert drain < gateway["terminationGracePeriodSeconds"]
    assert default("shard", "patience", "drain") < values["shards"]["terminationGracePeriodSeconds"]
