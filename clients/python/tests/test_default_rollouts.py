"""Without a named policy, a seeded rollout gets the score or the error of its messages, on each trainer's route."""

from __future__ import annotations

import functools
import json
import random
import re
import shutil
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import httpx2
import pytest
from transformers import AutoTokenizer

from assay_reward import MissingScoreError
from assay_reward.trl import RewardFunction
from episodes import Message, published_template
from served import MODEL, Assay
from test_policies import FORMATS, PIECES

Outcome = float | str
"""A reward, or the setting that an error names."""

ROLLOUTS = 150
# the golden weights for each reward model's template
REWARD_MODELS = {"gemma": "gemma2-v4", "llama3": "llama-sharded", "llama3_1": "llama-sharded", "qwen3": "qwen3"}
# the token at which a policy with each template stops
END_TOKENS = {
    "gemma": "<end_of_turn>", "llama3": "<|eot_id|>", "llama3_1": "<|eot_id|>", "qwen2_5": "<|im_end|>",
    "qwen3": "<|im_end|>", "qwen3_5_think": "<|im_end|>", "phi3": "<|end|>", "phi4": "<|im_end|>",
    "gptoss": "<|return|>",
}  # fmt: skip
UNKNOWN_TEMPLATES = ["phi4", "gptoss"]
# the policies that write a system turn of their own in the template of another reward model, which then reads it
RELATIVES = [("qwen2_5", "qwen3"), ("llama3_1", "llama3")]
SYSTEM_TURN = re.compile(r"system(?:<\|end_header_id\|>\n)?\n(.*?)(?:<\|im_end\|>|<\|eot_id\|>)", re.DOTALL)
OPTION_SETS: list[dict[str, Any]] = [{}, {"system_message": "join"}, {"reasoning": "drop", "missing": -50}]
PARAMETERS = {"type": "object", "properties": {"x": {"type": "integer", "description": "A number."}}}
TOOLS = [{"type": "function", "function": {"name": "less", "description": "Less 1.", "parameters": PARAMETERS}}]


@functools.cache
def tokenizer_of(template: str) -> Any:
    start = "<|begin_of_text|>" if template.startswith("llama") else "<bos>"
    source = published_template(template).read_text()
    return AutoTokenizer.from_pretrained(MODEL.with_name("qwen3"), chat_template=source, bos_token=start)


@dataclass(frozen=True)
class Rollout:
    policy: str
    messages: list[Message]
    """The prompt."""
    tools: list[Any] | None
    prompt: str
    written: str
    """The response without its end token."""
    is_finished: bool

    @classmethod
    def generate(cls, seed: int) -> Rollout:
        generator = random.Random(seed)

        def words() -> str:
            return " ".join(generator.choices(["Ten", "É", "12", "go.\n", "on"], k=generator.randint(1, 5))).strip()

        policy = generator.choice(list(END_TOKENS))
        openings = [[], [], ["user", "assistant"], *([["system"]] if policy != "gemma" else [])]
        messages = [{"role": role, "content": words()} for role in [*generator.choice(openings), "user"]]
        tools = TOOLS if policy.startswith(("qwen", "llama3_1")) and generator.random() < 0.3 else None
        prompt = tokenizer_of(policy).apply_chat_template(messages, tools, tokenize=False, add_generation_prompt=True)

        written = words() + generator.choice(["", " \n"])
        if prompt.endswith("<think>\n"):
            written = f"{words()}\n</think>\n\n{written}"
        elif generator.random() < 0.4:
            written = f"<think>\n{words()}\n</think>\n\n{written}"
        tokens = re.findall(r"</?think>|.", written, re.DOTALL)
        is_finished = generator.random() < 0.6
        length = len(tokens) if is_finished else generator.randrange(len(tokens))
        return cls(policy, messages, tools, prompt, "".join(tokens[:length]), is_finished)

    @property
    def response(self) -> str:
        return self.written + END_TOKENS[self.policy] * self.is_finished

    @property
    def content(self) -> str:
        return "<think>\n" * self.prompt.endswith("<think>\n") + self.written


class Trainer:
    """The parts of TRL's trainer that a reward function reads."""

    def __init__(self, rollout: Rollout) -> None:
        self.processing_class = tokenizer_of(rollout.policy)
        self.tools = rollout.tools

    def log_metric(self, name: str, value: float) -> None:
        pass


@dataclass(frozen=True)
class Routes:
    """A server without a reward file, and the options of a training."""

    http: httpx2.Client
    options: dict[str, Any]

    def of_row(self, **row: Any) -> Outcome:
        answer = self.http.post("/assay/v1/score", params=self.options, json={"items": [row]}).json()
        [result] = answer["items"][0]["results"]
        return setting_in(result["problem"]["message"]) if result["score"] is None else float(result["score"])

    def of_messages(self, rollout: Rollout, prompt: list[Message] | None = None) -> Outcome:
        answer = {"role": "assistant", "content": rollout.content}
        return self.of_row(messages=[*(prompt or rollout.messages), answer], tools=rollout.tools)

    def of_trl(self, rollout: Rollout) -> Outcome:
        trainer = Trainer(rollout)
        tokenizer = trainer.processing_class
        ids = tokenizer.encode(rollout.written + tokenizer.eos_token * rollout.is_finished)
        completion = [{"role": "assistant", "content": tokenizer.decode(ids, skip_special_tokens=True)}]
        with RewardFunction(str(self.http.base_url), **self.options) as function:
            try:
                [reward] = function(
                    [rollout.messages], [completion], completion_ids=[ids], log_metric=trainer.log_metric
                )
            except MissingScoreError as error:
                return setting_in(str(error))
        assert reward is not None
        return reward

    def of_texts(self, rollout: Rollout) -> Iterator[tuple[str, Outcome]]:
        text = rollout.prompt + rollout.response
        bodies = {
            "/get_reward": {"query": [text], "prompts": [rollout.prompt]},
            "/slime/reward": {"prompt": rollout.prompt, "response": rollout.response},
            "/v1/score/evaluation": {"messages": [text]},
        }
        for path, body in bodies.items():
            answer = self.http.post(path, params=self.options, json=body)
            if not answer.is_success:
                yield path, setting_in(answer.text)
            else:
                yield path, answer.json() if path == "/slime/reward" else answer.json()["scores"][0]


def setting_in(error: str) -> str:
    """Returns the setting that an error advises. The one for a system prompt names the policy too."""
    if "set system_message" in error:
        return "system_message"
    assert "name the policy" in error or "add policy_format=plain" in error, error
    return "policy"


@pytest.fixture(params=REWARD_MODELS)
def served(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[tuple[str, httpx2.Client]]:
    model = shutil.copytree(MODEL.with_name(REWARD_MODELS[request.param]), tmp_path / "model")
    shutil.copy(published_template(request.param), model / "chat_template.jinja")
    config = json.loads((model / "config.json").read_text())
    (model / "config.json").write_text(json.dumps(config | {"max_position_embeddings": 4096}))

    assay = Assay(tmp_path / "log", model=model).until_ready()
    with httpx2.Client(base_url=assay.url, trust_env=False, timeout=120) as http:
        yield request.param, http
    assay.kill()


def expected_of_text(routes: Routes, template: str, rollout: Rollout) -> tuple[str, Outcome | None]:
    """Returns the kind of a rollout's text, and its outcome; None for a score that no messages have."""
    if rollout.policy in UNKNOWN_TEMPLATES:
        return "unknown", "policy"

    is_own = END_TOKENS[rollout.policy] == END_TOKENS[template] and (rollout.policy, template) != ("llama3", "llama3_1")
    outcome = routes.of_messages(rollout)
    if rollout.tools and rollout.policy != template and (is_own or outcome != "policy"):
        return "tools in another notation", None
    if not is_own:
        return "refused" if isinstance(outcome, str) else "foreign", outcome

    is_cut_in_reasoning = "<think>" in rollout.content and "</think>\n\n" not in rollout.content
    if template == "qwen3" and is_cut_in_reasoning and "reasoning" not in routes.options:
        # it keeps its tokens, although the template would add a block or line breaks
        return "own", routes.of_row(text=f"{rollout.prompt}{rollout.written}<|im_end|>\n")
    if (rollout.policy, template) in RELATIVES:
        [system] = SYSTEM_TURN.findall(rollout.prompt)
        others = [message for message in rollout.messages if message["role"] != "system"]
        outcome = routes.of_messages(rollout, [{"role": "system", "content": system}, *others])
        # Llama 3 would trim the line breaks after the dates of Llama 3.1
        return "relative", outcome if system == system.strip() else None
    return "own", outcome


def test_each_route_gives_the_outcome_of_the_messages(served: tuple[str, httpx2.Client]) -> None:
    template, http = served
    seen: Counter[str] = Counter()
    for seed in range(ROLLOUTS):
        rollout = Rollout.generate(seed)
        routes = Routes(http, OPTION_SETS[seed % len(OPTION_SETS)])
        assert routes.of_trl(rollout) == routes.of_messages(rollout), (routes.options, rollout)

        kind, expected = expected_of_text(routes, template, rollout)
        seen[kind] += 1
        has_history = any(message["role"] == "assistant" for message in rollout.messages)
        for path, outcome in routes.of_texts(rollout):
            # LLaMA-Factory does not say which of several answers the policy has written
            is_guess = has_history and path == "/v1/score/evaluation" and (kind == "foreign" or expected == -50)
            if expected is None or is_guess:
                assert isinstance(outcome, float), (path, routes.options, rollout)
            else:
                assert outcome == expected, (path, routes.options, rollout)

    assert seen.keys() >= {"own", "foreign", "unknown"}, seen
    assert ("refused" in seen) == (template in ("gemma", "llama3")), seen


def test_no_response_causes_an_error(served: tuple[str, httpx2.Client]) -> None:
    template, http = served
    generator = random.Random(template)
    # a lone surrogate is no JSON, and the long piece only costs time
    pieces = [piece for piece in PIECES if piece != "\ud83d" and len(piece) < 200]
    for name, (prompt, _) in FORMATS.items():
        for _ in range(20):
            written = "".join(generator.choices(pieces, k=generator.randrange(5)))
            rollout = replace(Rollout.generate(0), prompt=prompt, written=written, is_finished=False)
            for path, outcome in Routes(http, generator.choice([{}, {"reasoning": "drop"}])).of_texts(rollout):
                lacks_prompt = (name, path) == ("literal", "/v1/score/evaluation")
                assert isinstance(outcome, float) or lacks_prompt, (path, prompt, written)
