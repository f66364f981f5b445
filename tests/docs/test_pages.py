"""Tests that the manual agrees with the program. tests/tidy checks its links."""

import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
BINARY = os.environ["ASSAY_BINARY"]
WRITTEN_PAGES = [*ROOT.glob("docs/*.md"), *ROOT.glob("docs/*/*.md")]

def test_the_generated_reference_is_current(tmp_path: Path) -> None:
    subprocess.run([sys.executable, ROOT / "scripts/docs/reference.py", BINARY, tmp_path], check=True)
    difference = subprocess.run(["diff", "-ru", ROOT / "docs/reference/generated", tmp_path], check=False)
    assert difference.returncode == 0, "run `make docs-reference`"

def test_examples_have_only_flags_that_exist() -> None:
    """Covers the commands that test_guides.py cannot run, because they need GPUs or large models."""
    pages = [ROOT / "README.md", *WRITTEN_PAGES]
    blocks = [block for page in pages for block in re.findall(r"```sh\n(.*?)```", page.read_text(), re.DOTALL)]
    examples = re.findall(r"^assay ([^<>|&\n]*)", "".join(blocks).replace("\\\n", ""), re.MULTILINE)
    assert len(examples) > 20
    for example in examples:
        example = example.replace("$SLURM_ARRAY_TASK_ID", "0")
        # the arguments before --help are parsed
        subprocess.run([BINARY, *shlex.split(example, comments=True), "--help"], stdout=subprocess.DEVNULL, check=True)


def test_the_reward_file_for_trainers_limits_the_length_and_has_a_fallback() -> None:
    [recipe] = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/guide/trainers.md").read_text(), re.DOTALL)
    options = dict(re.findall(r"^(\w+) = (\S+)", recipe, re.MULTILINE))
    assert {"max_length", "missing"} <= options.keys()
    assert ",turns" in options["policy"]
