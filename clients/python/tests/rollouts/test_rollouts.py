"""Every sample gets the score of [user, assistant] from the gateway of ASSAY_URL, with the recipes of the guide."""

from __future__ import annotations

import asyncio
import os
import shlex
from collections.abc import Awaitable, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
import torch
from datasets import Dataset
from openrlhf.utils.agent import SingleTurnAgentExecutor
from transformers import AutoTokenizer
from trl import GRPOConfig, GRPOTrainer
from verl.experimental.reward_loop.reward_loop import RewardLoopWorker

from assay_reward import Client
from assay_reward.trl import RewardFunction
from recipes.common import OPENRLHF_SECTION, TRAINER_DOCS, Scorer
from recipes.test_verl import configuration, reward_of_agent_loop

from .samples import GROUP_SIZE, MAX_NEW_TOKENS, POLICY, TEMPLATES, Sample, load_samples

SCORER = Scorer(os.environ["ASSAY_URL"])
TOKENIZER = AutoTokenizer.from_pretrained(POLICY)
CHAT_TEMPLATE = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"

pytestmark = pytest.mark.parametrize("policy_format", TEMPLATES)


@pytest.fixture
def samples(policy_format: str) -> list[Sample]:
    return load_samples(policy_format)


def check(samples: list[Sample], rewards: list[float]) -> None:
    """Compares the bits of the rewards with those of the samples as messages. None may be a substitute."""
    rows = []
    for sample in samples:
        text = TOKENIZER.decode(sample.ids).removesuffix(TOKENIZER.eos_token)
        rows.append(
            {"messages": [{"role": "user", "content": sample.question}, {"role": "assistant", "content": text}]}
        )

    with Client(strict_special_tokens=True) as client:
        scores = [scored.scores[0] for scored in client.score_many(rows)]
    is_equal = torch.tensor(rewards) == torch.tensor(scores)
    assert [row for row, equal in zip(rows, is_equal, strict=True) if not equal] == []


async def in_groups(call: Callable[[Sample], Awaitable[Any]], samples: list[Sample]) -> list[Any]:
    """Makes the calls of each group at the same time."""
    results = []
    for start in range(0, len(samples), GROUP_SIZE):
        results += await asyncio.gather(*map(call, samples[start : start + GROUP_SIZE]))
    return results


def address(section: tuple[Path, str], policy_format: str) -> str:
    [recipe] = SCORER.recipes(*section)
    # a base model has no template
    return shlex.split(recipe, comments=True)[-1] + f"&policy_format={policy_format},end={TOKENIZER.eos_token}"


def test_some_samples_end_and_some_are_cut_off(samples: list[Sample]) -> None:
    assert len(samples) * len(TEMPLATES) == 1000
    assert {sample.ids[-1] == TOKENIZER.eos_token_id for sample in samples} == {False, True}


@pytest.mark.parametrize("max_prompt_tokens", [512, 8])
def test_openrlhf(policy_format: str, samples: list[Sample], max_prompt_tokens: int) -> None:
    executor = SingleTurnAgentExecutor(address(OPENRLHF_SECTION, policy_format))
    sampling = SimpleNamespace(max_tokens=MAX_NEW_TOKENS, logprobs=None)
    max_length = max_prompt_tokens + MAX_NEW_TOKENS

    async def reward(sample: Sample) -> Any:
        output = SimpleNamespace(token_ids=sample.ids, finish_reason="stop")
        engine = SimpleNamespace(generate=AsyncMock(return_value=SimpleNamespace(outputs=[output])))
        result = await executor.execute(sample.prompt, "", sampling, max_length, TOKENIZER, engine)
        assert result["reward"] is not None, sample
        return result["reward"][0]

    check(samples, asyncio.run(in_groups(reward, samples)))


def test_slime(policy_format: str, samples: list[Sample]) -> None:
    rm_hub = pytest.importorskip("slime.rollout.rm_hub", reason="NOT TESTED WITH SLIME: it is not on PYTHONPATH")
    url = address((TRAINER_DOCS, "slime"), policy_format)
    arguments = SimpleNamespace(custom_rm_path=None, rm_type="remote_rm", rm_url=url)
    batch = [rm_hub.Sample(prompt=sample.prompt, response=TOKENIZER.decode(sample.ids)) for sample in samples]

    async def rewards() -> Any:
        async with rm_hub._get_shared_session():
            return await rm_hub.batched_async_rm(arguments, batch)

    check(samples, asyncio.run(rewards()))


def test_verl(samples: list[Sample]) -> None:
    async def rewards() -> list[float]:
        worker = RewardLoopWorker(configuration(SCORER, f"actor_rollout_ref.model.path={POLICY}"))

        def reward(sample: Sample) -> Awaitable[Any]:
            question = [{"role": "user", "content": sample.question}]
            return reward_of_agent_loop(worker, TOKENIZER.encode(sample.prompt), sample.ids, raw_prompt=question)

        return await in_groups(reward, samples)

    check(samples, asyncio.run(rewards()))


def test_trl(policy_format: str, samples: list[Sample], tmp_path: Path) -> None:
    # the tokenizer declares ChatML
    declared = None if policy_format == "chatml" else policy_format
    rows = [{"prompt": sample.prompt} for sample in samples]
    trainer = GRPOTrainer(
        model=POLICY,
        processing_class=AutoTokenizer.from_pretrained(POLICY, chat_template=CHAT_TEMPLATE),
        reward_funcs=RewardFunction(policy_format=declared, strict_special_tokens=True, missing=-50, guesses="refuse"),
        args=GRPOConfig(tmp_path, use_cpu=True, bf16=False, report_to=[]),
        train_dataset=Dataset.from_list(rows),
    )

    ids = [sample.ids for sample in samples]
    rewards = trainer._calculate_rewards(rows, [row["prompt"] for row in rows], TOKENIZER.batch_decode(ids), ids)
    check(samples, rewards[:, 0].tolist())
