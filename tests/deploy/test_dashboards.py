"""Tests that the dashboards match Grafana's types, and that the Grafana of deploy/compose loads them."""
import os
import subprocess
from pathlib import Path

import pytest
import yaml

from chart import CHART, ROOT

DASHBOARDS = sorted((CHART / "files/dashboards").glob("*.json"))
COMPOSE = ROOT / "deploy/compose"
PROVISIONING = "/etc/grafana/provisioning"


@pytest.mark.parametrize("file", DASHBOARDS, ids=lambda file: file.stem)
def test_dashboards_match_the_grafana_schema(file, tmp_path):
    """Compiles the dashboard as TypeScript, which finds invalid values and unknown fields."""
    types = Path(os.environ["GRAFANA_TYPES"])
    (tmp_path / "node_modules").symlink_to(types)
    source = tmp_path / f"{file.stem}.ts"
    source.write_text(f'import type {{ Dashboard }} from "@grafana/schema";\nexport const it: Dashboard = {file.read_text()};\n')
    flags = ["--noEmit", "--strict", "--skipLibCheck", "--module", "esnext", "--moduleResolution", "bundler"]
    done = subprocess.run(["node", types / "typescript/bin/tsc", *flags, source], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout


def test_compose_provisions_the_dashboards_and_data_source():
    services = yaml.safe_load((COMPOSE / "compose.yaml").read_text())["services"]
    mounts = {place: COMPOSE / source for source, place, _ in (mount.split(":") for mount in services["grafana"]["volumes"])}

    def provisioned(kind, name):
        return [each for file in mounts[f"{PROVISIONING}/{kind}"].glob("*.yaml") for each in yaml.safe_load(file.read_text())[name]]

    (provider,) = provisioned("dashboards", "providers")
    assert sorted(file.name for file in mounts[provider["options"]["path"]].iterdir()) == [file.name for file in DASHBOARDS]
    (source,) = provisioned("datasources", "datasources")
    port = services["prometheus"]["ports"][0].rsplit(":", 1)[-1]
    assert source["isDefault"] and (source["type"], source["url"]) == ("prometheus", f"http://prometheus:{port}")
