"""Tests that the README's commands need only what macOS has: bash 3.2, and sed and grep without GNU's extensions."""

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
# shellcheck knows neither versions of bash nor the flags of other programs
EXTENSIONS = {
    "builtins of bash 4": r"\b(mapfile|readarray|coproc|wait -n|(declare|local) -[Agn])\b",
    "expansions of bash 4": r"\$\{\w+(\^|,|@[A-Za-z]|\[-)",
    "operators of bash 4": r"&>>|\|&|;&|\[\[ -v ",
    "GNU's basic expressions": r"\b(sed|grep)( -[a-z]+)* '[^']*\\[?+|bsw]",
    "GNU's flags": r"\b(sed -i|sed -z|grep -\w*P|stat -c|date -d|xargs -d)\b",
}


@pytest.mark.parametrize("extension", EXTENSIONS)
def test_scripts_use_no_extension(extension: str) -> None:
    scripts = [ROOT / "Makefile", ROOT / ".ci/run", *ROOT.glob("scripts/*.sh"), *ROOT.glob("deploy/*/*.sh")]
    uses = [
        f"{script.relative_to(ROOT)}:{number}"
        for script in scripts
        for number, line in enumerate(script.read_text().splitlines(), 1)
        if not line.lstrip().startswith("#") and re.search(EXTENSIONS[extension], line)
    ]
    assert uses == []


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
