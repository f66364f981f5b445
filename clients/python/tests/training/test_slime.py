"""slime's flags, data and reward code. slime has no package, so these tests need its source on PYTHONPATH."""

from __future__ import annotations

import argparse
import asyncio
import copy
import importlib
import json
import sys
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import pytest
from transformers import AutoTokenizer

from recipes.common import AGENT_DOCS, PARTS_DOCS, POLICY, TRAINER_DOCS, guide_reward

from .rollouts import END, GROUP_SIZE, SOLUTIONS, Rollout, ScriptedPolicy, Serve, question_in


def score_step(flags: list[str], folder: Path) -> list[Rollout]:
    """Returns the rollouts of a step. slime asks for the reward of each sample, or else for that of a list."""
    rm_hub = pytest.importorskip("slime.rollout.rm_hub", reason="NOT TESTED WITH SLIME: it is not on PYTHONPATH")
    # these need SGLang
    for name in ("arguments", "external"):
        sys.modules[f"slime.backends.sglang_utils.{name}"] = MagicMock()
    add_flags = importlib.import_module("slime.utils.arguments").get_slime_extra_args_provider()
    arguments = add_flags(argparse.ArgumentParser()).parse_args(["--rollout-batch-size", "4", *flags])

    rows = [{"input": [{"role": "user", "content": text}], "answer": answer} for text, answer in SOLUTIONS.items()]
    (folder / "data.jsonl").write_text("\n".join(map(json.dumps, rows)))
    data = importlib.import_module("slime.utils.data").Dataset(
        str(folder / "data.jsonl"), AutoTokenizer.from_pretrained(POLICY), None, None,
        prompt_key=arguments.input_key, label_key=arguments.label_key, apply_chat_template=True,
    )  # fmt: skip
    samples = [copy.deepcopy(sample) for sample in data.samples for _ in range(GROUP_SIZE)]
    policy = ScriptedPolicy()
    for sample in samples:
        sample.response = policy.respond(sample.prompt)

    async def rewards() -> Any:
        async with rm_hub._get_shared_session():
            single = [await rm_hub.async_rm(arguments, sample) for sample in samples]
            assert await rm_hub.batched_async_rm(arguments, samples) == single
        return single

    scored = zip(samples, asyncio.run(rewards()), strict=True)
    return [Rollout(question_in(each.prompt), each.response.removesuffix(END), reward, 0) for each, reward in scored]


@pytest.mark.parametrize("reward_file", [guide_reward(), f"# quality.toml\nmodel = '{POLICY}'"], ids=["guide", "own"])
def test_the_url_gives_the_reward(reward_file: str, serve: Serve, tmp_path: Path) -> None:
    scorer = serve(reward_file)
    step = score_step(scorer.arguments(TRAINER_DOCS, "slime"), tmp_path)
    assert [rollout.reward for rollout in step] == [rollout.direct_reward(scorer) for rollout in step]


def test_the_verifier_is_a_part(serve: Serve, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    scorer = serve(guide_reward(PARTS_DOCS, "Add a verifier"))
    scorer.save_verifier("slime", tmp_path)
    monkeypatch.syspath_prepend(tmp_path)

    step = score_step(scorer.arguments(AGENT_DOCS, "slime"), tmp_path)
    assert [each.reward for each in step] == [each.direct_reward(scorer, correct=each.is_right) for each in step]
