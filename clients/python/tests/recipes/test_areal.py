"""AReaL's workflow, with and without its process pool."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
from areal.api import AsyncRewardWrapper, ModelResponse
from areal.api.cli_args import GenerationHyperparameters
from areal.utils.dynamic_import import import_from_string
from areal.workflow.rlvr import RLVRWorkflow

from .common import POLICY, QUESTION, RUBRIC, TRAINER_DOCS, Scorer


def reward(workflow: Any, end_token: str) -> Any:
    workflow.tokenizer.add_tokens([end_token], special_tokens=True)
    ids = workflow.tokenizer.encode(f"4{end_token}", add_special_tokens=False)

    async def generate(request: Any) -> Any:
        zeros = [0] * len(ids)
        return ModelResponse(
            input_tokens=request.input_ids, output_tokens=ids, output_logprobs=zeros, output_versions=zeros
        )

    row = {"messages": [QUESTION], "prompt": "a column", "rubric": RUBRIC}
    return asyncio.run(workflow.arun_episode(SimpleNamespace(agenerate=generate), row))["rewards"].item()


@pytest.mark.parametrize("end_token", ["<|im_end|>", "<|endoftext|>"])
def test_the_recipe_gives_the_reward(scorer: Scorer, end_token: str) -> None:
    [recipe] = scorer.recipes(TRAINER_DOCS, "AReaL")
    trainer = Mock()
    config = SimpleNamespace(gconfig=GenerationHyperparameters(), tokenizer_path=str(POLICY))
    exec(recipe, {"trainer": trainer, "config": config})

    arguments = trainer.train.call_args.kwargs
    workflow = import_from_string(arguments["workflow"])(**arguments["workflow_kwargs"])
    assert reward(workflow, end_token) == pytest.approx(scorer.reward())


def test_the_process_pool_gives_the_reward(scorer: Scorer, monkeypatch: pytest.MonkeyPatch) -> None:
    # the workers of an earlier pool have the address of another gateway
    monkeypatch.setattr(AsyncRewardWrapper, "_executors", {})
    workflow = RLVRWorkflow("assay_reward.areal.reward_fn", GenerationHyperparameters(), str(POLICY))
    assert reward(workflow, "<|im_end|>") == pytest.approx(scorer.reward())
