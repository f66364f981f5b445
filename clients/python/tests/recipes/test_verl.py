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


def configuration(scorer: Scorer, *settings: str) -> Any:
    [recipe] = scorer.recipes(TRAINER_DOCS, "verl")
    with initialize_config_dir(str(Path(verl.__file__).parent / "trainer/config"), version_base=None):
        return compose("ppo_trainer", [*shlex.split(recipe, comments=True), *settings])


def rollout(response: list[int], **extra_info: Any) -> Any:
    ids = torch.tensor([response])
    columns = {"data_source": ["sums"], "reward_model": [{"ground_truth": "4"}], "extra_info": [extra_info]}
    return verl.DataProto.from_dict({"responses": ids, "attention_mask": torch.ones_like(ids)}, columns)


def reward(scorer: Scorer, manager: str, *settings: str) -> Any:
    overrides = [f"actor_rollout_ref.model.path={POLICY}", f"reward.reward_manager.name={manager}", *settings]

    async def score() -> Any:
        worker = RewardLoopWorker(configuration(scorer, *overrides))
        ids = response_ids(worker.input_tokenizer)
        return await worker.compute_score(rollout(ids, question=QUESTION["content"], rubric=RUBRIC))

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
