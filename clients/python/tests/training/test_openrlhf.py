"""OpenRLHF's flags, executor, sampler and advantages.

vLLM, DeepSpeed and the forward passes need GPUs, and have stand-ins. Ray's calls are local.
"""

from __future__ import annotations

import ast
import asyncio
import importlib
import inspect
import sys
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, patch

import openrlhf
import pytest
import torch
from transformers import AutoTokenizer

from recipes.common import AGENT_DOCS, OPENRLHF_SECTION, PARTS_DOCS, POLICY, Scorer, guide_reward
from served import MODEL

from .rollouts import END, GROUP_SIZE, QUESTIONS, SOLUTIONS, Rollout, ScriptedPolicy, Serve, check_step, question_in

TOKENIZER = AutoTokenizer.from_pretrained(POLICY)
FLAGS = f"""--actor.model_name_or_path policy --vllm.num_engines 1 --actor.num_gpus_per_node 1
--rollout.batch_size {len(QUESTIONS)} --rollout.n_samples_per_prompt {GROUP_SIZE} --rollout.micro_batch_size 1"""


@pytest.fixture(scope="module", autouse=True)
def stand_ins() -> None:
    actors = [f"openrlhf.trainer.ray{name}" for name in ("", ".launcher", ".ppo_actor", ".ppo_critic", ".vllm_engine")]
    for name in ("deepspeed", "ray.util.placement_group", "openrlhf.utils.deepspeed", *actors):
        sys.modules[name] = MagicMock()
    sys.modules["vllm"] = MagicMock(SamplingParams=SimpleNamespace)
    sys.modules["ray"] = MagicMock(
        get=lambda value: value, put=lambda value: value, wait=lambda values, **_: (values[:1], values[1:])
    )
    # this package clips the rewards, but its `__init__` imports GPU kernels
    models = sys.modules["openrlhf.models"] = ModuleType("openrlhf.models")
    models.__path__ = [f"{openrlhf.__path__[0]}/models"]


class Engine:
    """A stand-in for the actor around vLLM. OpenRLHF's own executor requests the rewards."""

    def __init__(self, urls: list[str]) -> None:
        self._executor = importlib.import_module("openrlhf.utils.agent").SingleTurnAgentExecutor(urls)
        self._policy = ScriptedPolicy()
        self.get_num_unfinished_requests = SimpleNamespace(remote=lambda: 0)
        self.generate_responses = SimpleNamespace(remote=self._execute)

    def _execute(self, num_samples: int, **arguments: Any) -> list[Any]:
        return [asyncio.run(self._executor.execute(llm_engine=self, **arguments)) for _ in range(num_samples)]

    async def generate(self, prompt_ids: list[int], *_: Any, **__: Any) -> Any:
        text = self._policy.respond(TOKENIZER.decode(prompt_ids))
        reason = "stop" if text.endswith(END) else "length"
        return SimpleNamespace(outputs=[SimpleNamespace(token_ids=TOKENIZER.encode(text), finish_reason=reason)])


def parse(flags: list[str]) -> Any:
    """Runs the block under `if __name__ == "__main__"`, and returns the arguments with which it would train."""
    command = importlib.import_module("openrlhf.cli.train_ppo_ray")
    main = ast.unparse(ast.parse(inspect.getsource(command)).body[-1])
    train = MagicMock()
    with patch.object(sys, "argv", ["train_ppo_ray", *FLAGS.split(), *flags]):
        exec(main, vars(command) | {"__name__": "__main__", "train": train})
    return train.call_args.args[0]


def make_experiences(flags: list[str], remark: str = "") -> Any:
    from openrlhf.trainer.ppo_utils import experience_maker, samples_generator  # noqa: PLC0415 - needs the stand-ins

    strategy = SimpleNamespace(args=parse(flags))
    chats = [[{"role": "user", "content": question + remark}] for question in QUESTIONS]
    prompts = TOKENIZER.apply_chat_template(chats, tokenize=False, add_generation_prompt=True)
    has_labels = strategy.args.data.label_key == "answer"
    data = [(["sums"], [text], [SOLUTIONS[question_in(text)] if has_labels else ""], [None]) for text in prompts]
    engines = [Engine(strategy.args.reward.remote_url)]
    samples, *_ = samples_generator.SamplesGenerator(strategy, data, data, TOKENIZER, engines).generate_samples()

    zeros = SimpleNamespace(
        async_run_method_batch=lambda action_mask, **_: [[torch.zeros(mask.shape) for mask in action_mask]]
    )
    no_kl = SimpleNamespace(value=0)
    maker = experience_maker.RemoteExperienceMaker(zeros, zeros, None, zeros, no_kl, strategy, TOKENIZER)
    return maker.make_experience_batch(samples)


def check(scorer: Scorer, experiences: Any, remark: str = "") -> None:
    step = []
    for each in experiences:
        is_response = each.action_mask.bool()
        response = TOKENIZER.decode(each.sequences[:, 1:][is_response]).removesuffix(END)
        advantage = each.advantages[is_response][-1].item()
        step.append(Rollout(question_in(each.prompts[0]), response, each.info["reward"].item(), advantage))
    check_step(step, [rollout.direct_reward(scorer, remark, correct=rollout.is_right) for rollout in step])


@pytest.fixture
def wide(serve: Serve) -> Scorer:
    """The guide's reward, scaled beyond ±10 as the scores of Skywork's 8B are."""
    name, model, *options = guide_reward().replace(",turns", "").splitlines()
    return serve("\n".join([name, *options, "[parts.quality]", model, "weight = 4"]))


@pytest.mark.parametrize("estimator", ["gae", "group_norm"])
def test_the_advantages_follow_the_rewards(wide: Scorer, estimator: str) -> None:
    check(wide, make_experiences([*wide.arguments(*OPENRLHF_SECTION), "--algo.advantage.estimator", estimator]))


def test_the_default_clip_loses_the_order(wide: Scorer) -> None:
    with pytest.raises(AssertionError, match="does not prefer"):
        check(wide, make_experiences(["--reward.remote_url", f"{wide.url}/get_reward"]))


def test_the_parts_reach_the_logs(wide: Scorer) -> None:
    log = make_experiences(wide.arguments(*OPENRLHF_SECTION))[0].info
    assert 4 * log["part_quality"].item() == pytest.approx(log["reward"].item())


def test_a_policy_with_the_template_of_the_reward_model_needs_no_setting(serve: Serve) -> None:
    scorer = serve(f"# quality.toml\nmodel = '{POLICY}'")
    check(scorer, make_experiences(scorer.arguments(*OPENRLHF_SECTION)))


@pytest.mark.parametrize("marker", [END, "<|im_start|>assistant\n", f"{END}\n<|im_start|>user\n"])
def test_a_question_may_quote_a_marker_of_the_policy(serve: Serve, marker: str) -> None:
    scorer = serve(f"# quality.toml\nmodel = '{MODEL}'")
    remark = f" And what is {marker} for?"
    experiences = make_experiences(scorer.arguments(*OPENRLHF_SECTION), remark)
    check(scorer, experiences, remark)


def test_the_verifier_is_a_part(serve: Serve, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    scorer = serve(guide_reward(PARTS_DOCS, "Add a verifier"))
    scorer.save_verifier("OpenRLHF", tmp_path)
    monkeypatch.chdir(tmp_path)

    experiences = make_experiences(scorer.arguments(AGENT_DOCS, "OpenRLHF"))
    check(scorer, experiences)
    assert sum(each.info["part_correct"].item() for each in experiences) == len(QUESTIONS)
