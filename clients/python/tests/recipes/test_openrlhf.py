"""OpenRLHF's executor of single turns."""

from __future__ import annotations

import asyncio
import shlex
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from openrlhf.utils.agent import SingleTurnAgentExecutor
from transformers import AutoTokenizer

from .common import OPENRLHF_SECTION, POLICY, QUESTION, Scorer, response_ids


def execute(scorer: Scorer) -> Any:
    [recipe] = scorer.recipes(*OPENRLHF_SECTION)
    _, url = shlex.split(recipe, comments=True)
    tokenizer = AutoTokenizer.from_pretrained(POLICY)
    prompt = tokenizer.apply_chat_template([QUESTION], tokenize=False, add_generation_prompt=True)
    output = SimpleNamespace(token_ids=response_ids(tokenizer), finish_reason="stop")
    engine = SimpleNamespace(generate=AsyncMock(return_value=SimpleNamespace(outputs=[output])))
    sampling = SimpleNamespace(max_tokens=8, logprobs=None)

    return asyncio.run(SingleTurnAgentExecutor(url).execute(prompt, "4", sampling, 512, tokenizer, engine))


def test_the_recipe_gives_the_reward(scorer: Scorer) -> None:
    assert execute(scorer)["reward"] == pytest.approx([scorer.reward(rubric=None)])


def test_the_parts_reach_the_logs(combined: Scorer) -> None:
    sample = execute(combined)
    assert (sample["reward"], sample["extra_logs"]["part_long"]) == ([combined.reward()], [-0.25])
