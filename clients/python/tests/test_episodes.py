"""Episodes of three kinds of policies, on the routes of all trainers. `make test-policies` has TRL's templates."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any

import pytest

from assay_reward import Client, serve
from assay_reward.groups import prompt_of
from assay_reward.trl import RewardFunction
from episodes import FALLBACK, REWARD_TEMPLATES, Message, Notation, Routes, reward_files
from served import Assay

QUESTION = [{"role": "user", "content": "Why?"}]


@dataclass(frozen=True)
class Policy:
    opening: str
    closing: str
    answer_start: str = ""
    prefill: str = ""

    def template(self) -> str:
        reasoning = f"{{% if m.thinking %}}{self.opening}{{{{ m.thinking }}}}{self.closing}{{% endif %}}"
        call = "{% if m.tool_calls %}{% for call in m.tool_calls %}<|use|>{{ call.function | tojson }}{% endfor %}"
        answer = f"{{% elif m.role == 'assistant' %}}{self.answer_start}{{% endif %}}{{{{ m.content }}}}"
        switch = "{{ '</think>' if fast }}" if self.prefill else ""
        header = f"{{% if add_generation_prompt %}}<|assistant|>{self.prefill}{switch}{{% endif %}}"
        return f"{{% for m in messages %}}<|{{{{ m.role }}}}|>{reasoning}{call}{answer}<|end|>{{% endfor %}}{header}"

    def render(self, prompt: list[Message]) -> str:
        starts = {"system": "<|system|>", "user": "<|user|>", "assistant": f"<|assistant|>{self.answer_start}"}
        turns = "".join(f"{starts[turn['role']]}{turn['content']}<|end|>" for turn in prompt)
        return f"{turns}<|assistant|>{self.prefill}"

    def notation(self) -> Notation:
        reasoning = f"{self.opening.removeprefix(self.prefill)}{{reasoning}}{self.closing}"
        reply = f"{{text}}<|end|><|assistant|>{self.prefill}"
        return Notation(
            self.render,
            self.prefill,
            plain="" if self.prefill else f"{self.answer_start}{{answer}}",
            reasoned=f"{reasoning}{self.answer_start}{{answer}}",
            end="<|end|>",
            user=f"<|end|><|user|>{reply}",
            call=reasoning + '<|use|>{"name": "less", "arguments": {"x": 9}}',
            tool=f"<|end|><|tool|>{reply}",
            is_flexible=True,
        )


POLICIES = {
    "tags": Policy("<think>\n", "\n</think>\n\n"),
    "opened": Policy("<think>", "</think>", prefill="<think>"),
    "channels": Policy("<|to|>self<|go|>", "<|next|>", answer_start="<|to|>user<|go|>"),
}


@pytest.fixture(scope="module", params=REWARD_TEMPLATES)
def client(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    folder = tmp_path_factory.mktemp("episodes")
    files = []
    for name, policy in POLICIES.items():
        (folder / name).mkdir()
        (folder / name / "tokenizer_config.json").write_text(json.dumps({"chat_template": policy.template()}))
        files += reward_files(folder, name, folder / name, request.param)
    with serve(files[0], reward=files[1:], threads=1) as served:
        yield served


@pytest.mark.parametrize("name", POLICIES)
def test_all_forms_of_an_episode_get_one_reward(client: Client, name: str) -> None:
    seen = Routes(client).check(name, POLICIES[name].notation(), range(40))
    assert seen.keys() - {"unread reasoning"} == {"equal", "equal with calls", "no answer", "cut in markup"}


def test_lowest_gives_numbers_although_all_answers_are_empty(assay: Assay) -> None:
    with RewardFunction(assay.url, missing="lowest") as function:
        [empty] = function(["Why?"], [""])
        lowest, answered = function(["Why?"] * 2, ["", "8"])
    assert lowest == answered != empty


def test_an_episode_belongs_to_the_group_of_its_prompt() -> None:
    answer = {"role": "assistant", "content": "8"}
    assert prompt_of([*QUESTION, answer, {"role": "tool", "content": "8"}, answer]) == QUESTION


class Trainer:
    """The parts of TRL's trainer that show what the policy has generated. A token is its own id."""

    def __init__(self) -> None:
        self.metrics: dict[str, list[float]] = {}
        self.processing_class = SimpleNamespace(
            eos_token_id="<|end|>",
            decode=lambda ids, skip_special_tokens=False: "".join(ids).removesuffix("<|end|>" * skip_special_tokens),
            apply_chat_template=lambda prompt, **_: POLICIES["opened"].render(prompt),
        )

    def log_metric(self, name: str, value: float) -> None:
        self.metrics.setdefault(name, []).append(value)


def test_trl_finds_and_counts_reasoning_that_was_cut_off(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    ids = [["Hm.</think>8", "<|end|>"], ["Hm, so"]]
    completions: Any = [[{"role": "assistant", "content": tokens[0]}] for tokens in ids]
    trainer = Trainer()
    with RewardFunction(client.url, key=client.key, model="opened-drop", name="r") as function:
        rewards = function([QUESTION] * 2, completions, completion_ids=ids, log_metric=trainer.log_metric)

    assert [reward == FALLBACK for reward in rewards] == [False, True]
    assert trainer.metrics["r/fallback/no_answer"] == [0, 1]
    assert "of 2 responses so far: 1 fallback/no_answer" in caplog.text


def test_trl_finds_opened_reasoning_without_a_policy_in_each_prompt(assay: Assay) -> None:
    trainer = Trainer()
    opened = POLICIES["opened"].render
    trainer.processing_class.apply_chat_template = lambda prompt, **_: (
        opened(prompt) + "</think>" * ("/no_think" in prompt[0]["content"])
    )
    switched_off = [{"role": "user", "content": "Why? /no_think"}]
    prompts = [QUESTION, QUESTION, QUESTION, switched_off]
    ids = [["Hm.</think>8", "<|end|>"], ["Hm, so"], ["Hm, so", "\n"], ["8"]]
    completions: Any = [[{"role": "assistant", "content": tokens[0]}] for tokens in ids]

    with RewardFunction(assay.url, reasoning="drop", missing=FALLBACK) as function:
        rewards = function(prompts, completions, completion_ids=ids, log_metric=trainer.log_metric)
        first, last = function([QUESTION, switched_off], ["8", "8"])
    assert rewards == [first, FALLBACK, FALLBACK, last]
