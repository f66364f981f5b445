"""Without a reward file, each template's rollouts get the score of their messages, or an error that names a setting."""

from __future__ import annotations

import asyncio
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest
from verl.experimental.reward_loop.reward_loop import RewardLoopWorker

from recipes.common import POLICY, Scorer
from recipes.test_verl import configuration, reward_of_agent_loop
from served import Assay

from .templates import ANSWER, QUESTION, SYSTEM, TOKENIZER, TOOLS, Rollout, Template
from .test_policies import each_template

HTTP = httpx2.Client(trust_env=False, timeout=60)


def outcomes(assay: Assay, rollout: Rollout) -> list[Any]:
    """Returns the rewards of OpenRLHF, slime and LLaMA-Factory, or the texts of their errors."""
    text = rollout.prompt + rollout.response
    bodies = {
        "/get_reward": {"query": [text], "prompts": [rollout.prompt]},
        "/slime/reward": {"prompt": rollout.prompt, "response": rollout.response},
        "/v1/score/evaluation": {"messages": [text]},
    }
    answers = [HTTP.post(assay.url + path, json=body) for path, body in bodies.items()]
    found = [answer.json() if answer.is_success else answer.text for answer in answers]
    return [each["scores"][0] if isinstance(each, dict) else each for each in found]


@pytest.fixture
def own(template: Template, tmp_path: Path) -> Iterator[Assay]:
    """A reward model that has the policy's template."""
    model = shutil.copytree(POLICY, tmp_path / "model")
    # the model's vocabulary lacks the tokens of TOKENIZER
    tokens = f"{{% set bos_token, eos_token = {TOKENIZER.bos_token!r}, {TOKENIZER.eos_token!r} %}}"
    (model / "chat_template.jinja").write_text(tokens + template.source)
    config = json.loads((model / "config.json").read_text())
    (model / "config.json").write_text(json.dumps(config | {"max_position_embeddings": 8192}))

    assay = Assay(tmp_path / "log", model=model).until_ready()
    yield assay
    assay.kill()


@each_template
def test_the_own_template_gets_the_score_of_the_messages(own: Assay, template: Template) -> None:
    for prompt, tools in [([QUESTION], None), ([SYSTEM, QUESTION], None), ([QUESTION], TOOLS)]:
        messages = [*prompt, {"role": "assistant", "content": ANSWER}]
        whole = template.render(messages, tools=tools)
        if not whole or (tools and "decrement" not in whole):
            continue

        start, _, ending = whole.partition(ANSWER)
        expected = Scorer(own.url).reward(text=whole, messages=None, rubric=None)
        for response in (ANSWER, ANSWER + ending.rstrip(), ANSWER + ending):
            assert outcomes(own, Rollout(start, response, messages)) == [expected] * 3, (start, response)


@each_template
def test_the_own_generation_prompt_is_never_unknown(own: Assay, template: Template) -> None:
    for rollout in template.rollouts():
        found = outcomes(own, rollout)
        assert not any(isinstance(outcome, str) for outcome in found), (rollout, found)

        whole = template.render(rollout.messages)
        if whole.startswith(rollout.prompt + rollout.response):
            assert found == [Scorer(own.url).reward(text=whole, messages=None, rubric=None)] * 3, rollout


@each_template
def test_another_template_gets_that_score_or_an_error(assay: Assay, template: Template) -> None:
    for rollout in template.answers([QUESTION]):
        answers = [rollout.messages[-1]]
        if "</think>" in rollout.response:
            # only a named policy shows that an empty block in the response is the template's
            answers.append({"role": "assistant", "content": rollout.response.partition(ANSWER)[0] + ANSWER})
        expected = [Scorer(assay.url).reward(messages=[QUESTION, answer], rubric=None) for answer in answers]
        for outcome in outcomes(assay, rollout):
            assert outcome in expected or "name the policy" in str(outcome), rollout


@each_template
def test_verl_finds_the_reasoning_that_a_prompt_opens(assay: Assay, template: Template) -> None:
    rollouts = [each for each in template.answers([QUESTION]) if each.messages[-1]["content"].startswith("<think>")]
    config = configuration(Scorer(assay.url), f"actor_rollout_ref.model.path={POLICY}")
    config.reward.reward_kwargs = {"url": assay.url, "reasoning": "drop", "missing": -50}
    cut_off = [each for each in rollouts if ANSWER not in each.response]

    async def rewards() -> list[float]:
        worker = RewardLoopWorker(config)
        texts = [TOKENIZER([each.prompt, each.response], add_special_tokens=False).input_ids for each in cut_off]
        return [await reward_of_agent_loop(worker, *ids, raw_prompt=[QUESTION]) for ids in texts]

    assert asyncio.run(rewards()) == [-50] * len(cut_off)
