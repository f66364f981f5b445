"""Runs checkov on the pods of every example. `checkov.yaml` lists the skipped checks with their reasons."""
import subprocess
from pathlib import Path

import yaml

from chart import EXAMPLES, ROOT, render

HERE = Path(__file__).parent


def test_checkov_finds_nothing(tmp_path):
    for example in EXAMPLES:
        objects = render(yaml.safe_load(example.read_text()), "--no-hooks")
        (tmp_path / example.name).write_text(yaml.dump_all(objects.values()))
    checkov = [ROOT / "scripts/python.sh", "checkov", "checkov"]
    command = [*checkov, "--config-file", HERE / "checkov.yaml", "--directory", tmp_path]
    done = subprocess.run(command, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
