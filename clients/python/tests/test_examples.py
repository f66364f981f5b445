"""Tests the examples as a user runs them."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from fake import Gateway, failed, number, scored

EXAMPLES = Path(__file__).parent.parent / "examples"
SOURCE = EXAMPLES.parent / "src"


def run(example: str, *arguments: str | Path, url: str) -> str:
    """Runs an example and returns its output."""
    environment = {**os.environ, "ASSAY_URL": url, "PYTHONPATH": str(SOURCE)}
    command: list[str | Path] = [sys.executable, EXAMPLES / example, *arguments]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_best_of_n(gateway: Gateway, tmp_path: Path) -> None:
    def score(text: str) -> dict[str, object]:
        if "silent" in text:
            return scored(text) | {"score": 1e12, "substitute": 1e12}
        return failed("too_long") if "long" in text else scored(text)

    gateway.score = score
    groups = [{"prompt": f"{n}+1?", "responses": ["long", "silent", *map(str, range(8))]} for n in range(100)]
    source, target = tmp_path / "responses.jsonl", tmp_path / "best.jsonl"
    source.write_text("".join(json.dumps(group) + "\n" for group in groups))
    run("best_of_n.py", source, target, url=gateway.url)
    best = [json.loads(line) for line in target.read_text().splitlines()]
    assert [row["prompt"] for row in best] == [group["prompt"] for group in groups]
    for row in best:
        assert row["score"] == max(number(json.dumps([row["prompt"], str(n)])) for n in range(8))
        assert row["score"] == number(json.dumps([row["prompt"], row["response"]]))


def test_plot(gateway: Gateway, tmp_path: Path) -> None:
    pytest.importorskip("matplotlib")
    source, target = tmp_path / "rollouts.jsonl", tmp_path / "scores.png"
    source.write_text("".join(json.dumps({"text": "a" * n}) + "\n" for n in range(1, 300)))
    assert "conversations=299, failed=0" in run("plot.py", source, target, url=gateway.url)
    assert target.read_bytes().startswith(b"\x89PNG")
