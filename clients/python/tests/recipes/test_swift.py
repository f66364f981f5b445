"""ms-swift's loaders of plugins and data, and its reward step."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest
from swift.dataset import load_dataset
from swift.rewards import orms
from swift.rl_core.data import GRPOSample
from swift.rl_core.grpo_algorithm import compute_rewards_per_func
from swift.utils import import_external_file

from .common import ANSWER, EPISODE, QUESTION, RUBRIC, TOOLS, TRAINER_DOCS, Scorer


@pytest.mark.parametrize("row", [{"messages": [QUESTION, ANSWER]}, {"messages": EPISODE, "tools": TOOLS}])
def test_the_recipe_gives_the_reward(scorer: Scorer, tmp_path: Path, row: dict[str, Any]) -> None:
    [recipe] = scorer.recipes(TRAINER_DOCS, "ms-swift")
    setup, command = recipe.splitlines()
    subprocess.run(setup, shell=True, cwd=tmp_path, check=True)
    words = command.split()
    import_external_file(str(tmp_path / words[words.index("--external_plugins") + 1]))
    function = orms[words[words.index("--reward_funcs") + 1]](args=None)

    (tmp_path / "rows.jsonl").write_text(json.dumps(row | {"rubric": RUBRIC}))
    rows, _ = load_dataset(str(tmp_path / "rows.jsonl"), remove_unused_columns=False, use_hf=True, strict=True)
    rewards = compute_rewards_per_func([GRPOSample.from_row(rows[0])], [function], None, "cpu")
    assert rewards.item() == pytest.approx(scorer.reward(**row))
