"""Runs the scripts of the README's demos, also with a sed that lacks GNU's extensions, as on macOS."""

import json
import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def test_the_demo_scores_with_a_posix_sed(tmp_path: Path) -> None:
    # a sed that refuses the flag is not GNU's, and is tested as it is
    if subprocess.run(["sed", "--posix", "p", os.devnull], capture_output=True).returncode == 0:
        (tmp_path / "sed").write_text(f'#!/bin/sh\nexec "{shutil.which("sed")}" --posix "$@"\n')
        (tmp_path / "sed").chmod(0o755)
    variables = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}

    command = ["scripts/demo.sh", os.environ["ASSAY_BINARY"], "demo/word-problems", "docs/model-card.jsonl"]
    output = subprocess.check_output(command, cwd=ROOT, env=variables, text=True)

    right, wrong = json.loads(output.splitlines()[-1])["scores"]
    assert right > wrong


def test_the_cluster_demo_truncates_with_the_flags_of_the_user(tmp_path: Path) -> None:
    rows = tmp_path / "long rows.jsonl"
    rows.write_text(json.dumps({"prompt": "What is 12 - 4? " * 20, "response": "It is 8."}) + "\n")

    command = ["scripts/demo-cluster.sh", os.environ["ASSAY_BINARY"], "demo/word-problems", str(rows), ""]
    output = subprocess.check_output([*command, "--max-length", "32", "--truncate", "left"], cwd=ROOT, text=True)

    assert '"tokens":[32],"status":["truncated"]' in output
    assert output.endswith("every score has the same bits.\n")
