"""verl's configuration, reward worker and reward managers."""

from __future__ import annotations

import asyncio
import shlex
from pathlib import Path
from typing import Any

import pytest
import torch
import verl
from hydra import compose, initialize_config_dir
from verl.experimental.reward_loop.reward_loop import RewardLoopWorker

from .common import POLICY, QUESTION, RUBRIC, TRAINER_DOCS, Scorer, response_ids

OPTIONS = "+reward.custom_reward_function.reward_kwargs"


def reward(scorer: Scorer, manager: str, *settings: str) -> Any:
    [recipe] = scorer.recipes(TRAINER_DOCS, "verl")
    overrides = [f"actor_rollout_ref.model.path={POLICY}", f"reward.reward_manager.name={manager}", *settings]
    with initialize_config_dir(str(Path(verl.__file__).parent / "trainer/config"), version_base=None):
        config = compose("ppo_trainer", [*shlex.split(recipe, comments=True), *overrides])

    async def score() -> Any:
        worker = RewardLoopWorker(config)
        ids = torch.tensor([response_ids(worker.input_tokenizer)])
        columns = {
            "data_source": ["sums"],
            "reward_model": [{"ground_truth": "4"}],
            "extra_info": [{"question": QUESTION["content"], "rubric": RUBRIC}],
        }
        rollouts = verl.DataProto.from_dict({"responses": ids, "attention_mask": torch.ones_like(ids)}, columns)
        return await worker.compute_score(rollouts)

    return asyncio.run(score())["reward_score"]


@pytest.mark.parametrize("manager", ["naive", "dapo", "rate_limited"])
def test_the_recipe_gives_the_reward(scorer: Scorer, manager: str) -> None:
    assert reward(scorer, manager) == scorer.reward()


def test_the_blocking_function_gives_the_reward(scorer: Scorer) -> None:
    assert reward(scorer, "naive", "reward.custom_reward_function.name=compute_score_sync") == scorer.reward()


def test_only_rate_limited_hides_an_error(scorer: Scorer) -> None:
    with pytest.raises(KeyError, match="no prompt under 'absent'"):
        reward(scorer, "naive", f"{OPTIONS}.prompt=absent")
    assert reward(scorer, "rate_limited", f"{OPTIONS}.prompt=absent") == 0
