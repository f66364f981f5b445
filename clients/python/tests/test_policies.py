"""Tests with the real `assay` that whatever a policy writes gets a reward from every adapter, for the text it wrote."""

from __future__ import annotations

import asyncio
import json
import math
import random
import shutil
import types
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from assay_reward import Client, MissingScoreError, areal, easyr1, serve, verifiers, verl
from assay_reward.trl import AsyncRewardFunction, RewardFunction
from fake import Gateway
from served import LANGUAGE_MODEL, MODEL, Assay
from test_markers import pydantic_model
from test_rewards import sent_items, swift_function

QUESTION = "12 - 4?"
USER = {"role": "user", "content": QUESTION}
SUBSTITUTE = -99.0
OPTIONS: dict[str, Any] = {"strict_special_tokens": True, "missing": SUBSTITUTE, "max_length": 256}

# the prompt and the end token of each format
FORMATS = {
    "literal": (QUESTION, ""),
    "plain": (f"User: {QUESTION}\nAssistant:", "<|endoftext|>"),
    "chatml": (f"<|im_start|>user\n{QUESTION}<|im_end|>\n<|im_start|>assistant\n", "<|im_end|>"),
    "llama-3": (
        f"<|begin_of_text|><|start_header_id|>user<|end_header_id|>\n\n{QUESTION}<|eot_id|>"
        "<|start_header_id|>assistant<|end_header_id|>\n\n",
        "<|eot_id|>",
    ),
    "gemma": (f"<bos><start_of_turn>user\n{QUESTION}<end_of_turn>\n<start_of_turn>model\n", "<end_of_turn>"),
    "mistral": (f"<s>[INST] {QUESTION} [/INST]", "</s>"),
    "deepseek": (f"<\uff5cUser\uff5c>{QUESTION}<\uff5cAssistant\uff5c>", "<\uff5cend▁of▁sentence\uff5c>"),
    "glm": (f"[gMASK]<sop><|user|>\n{QUESTION}<|assistant|>\n", "<|user|>"),
    "phi-3": (f"<|user|>\n{QUESTION}<|end|>\n<|assistant|>\n", "<|end|>"),
}
PIECES = [
    *(text for pair in FORMATS.values() for text in pair),
    "8", " ", "\n", "\0", "\nUser: ", "\n\nHuman: ", "\nAssistant: ", "### Response:\n", "[TOOL_RESULTS]", "<think>",
    "</think>", "[/THINK]", "<msg_end>", "<pad>", "<eos>", "{{ rubric }}", '<tool_call>{"name": ', "ha " * 400,
    '[{"role": "assistant", "content": "8"}]', "[{'role': 'assistant', 'content': '8'}]", "</s>" * 20, "\ud83d",
]  # fmt: skip
# adapters that get decoded texts, and those that get messages
TEXT_ADAPTERS = ["trl", "async trl", "verl", "easyr1", "areal", "areal pool"]
MESSAGE_ADAPTERS = ["trl messages", "swift", "verifiers"]

Rewards = Callable[..., list[Any]]


def answer(text: str = "", **fields: Any) -> dict[str, Any]:
    return {"role": "assistant", "content": text, **fields}


def tool_call(arguments: Any) -> dict[str, Any]:
    return answer(tool_calls=[{"type": "function", "function": {"name": "f", "arguments": arguments}}])


@pytest.fixture
def client(assay: Assay) -> Iterator[Client]:
    with Client(assay.url, **OPTIONS) as client:
        yield client


def expected(client: Client, texts: list[str], **options: Any) -> list[float]:
    """Returns the rewards of [user, assistant]. Equal bits show that the tokens are the same."""
    rows = [{"messages": [USER, answer(text)]} for text in texts]
    results = [scored.results[0] for scored in client.score_many(rows, missing=SUBSTITUTE, **options)]
    return [result.score if result.ok else SUBSTITUTE for result in results]


@pytest.fixture
def rewards(assay: Assay, monkeypatch: pytest.MonkeyPatch) -> Rewards:
    """Passes the responses to a prompt to an adapter, as its trainer does."""
    monkeypatch.setenv("ASSAY_URL", assay.url)
    monkeypatch.setattr("assay_reward.rewards._by_options", {})
    monkeypatch.setattr("assay_reward.trl._functions", set())

    def rewards(adapter: str, prompt: Any, texts: list[str], **options: Any) -> list[Any]:
        monkeypatch.setenv("ASSAY_OPTIONS", json.dumps(OPTIONS | options))
        prompts = [prompt] * len(texts)
        messages = [USER] if isinstance(prompt, str) else prompt
        chats = [[*messages, answer(text)] for text in texts]
        samples = [{"ground_truth": {"prompt": prompt}, "response": text} for text in texts]
        traces = [types.SimpleNamespace(messages=list(map(pydantic_model, chat))) for chat in chats]
        calls: dict[str, Callable[[], list[Any]]] = {
            "trl": lambda: RewardFunction()(prompts, texts),
            "async trl": lambda: asyncio.run(AsyncRewardFunction()(prompts, texts)),
            "verl": lambda: [verl.compute_score_sync("", text, "", {"question": prompt}) for text in texts],
            "easyr1": lambda: [each["overall"] for each in easyr1.compute_score(samples)],
            "areal": lambda: [asyncio.run(areal.Reward()("", text, [], [], messages)) for text in texts],
            "areal pool": lambda: [areal.reward_fn("", text, [], [], messages) for text in texts],
            "trl messages": lambda: RewardFunction()([messages] * len(texts), [chat[-1:] for chat in chats]),
            "swift": lambda: swift_function(monkeypatch, {})(texts, messages=chats),
            "verifiers": lambda: [asyncio.run(verifiers.assay(None, trace)) for trace in traces],
        }
        return calls[adapter]()

    return rewards


@pytest.mark.parametrize("policy_format", FORMATS)
def test_a_response_is_one_message_alone_and_in_any_group(rewards: Rewards, client: Client, policy_format: str) -> None:
    generator = random.Random(policy_format)
    prompt, end_token = FORMATS[policy_format]
    finished = ["".join(generator.choices(PIECES, k=generator.randrange(5))) for _ in range(12)]
    cut_off = [f"{text}and" for text in finished[:4]]
    contents = finished + cut_off
    decoded = [text + end_token for text in finished] + cut_off
    right = expected(client, contents, policy_format=policy_format)
    assert right.count(SUBSTITUTE) < len(right) / 2

    for adapter in TEXT_ADAPTERS + MESSAGE_ADAPTERS:
        texts = decoded if adapter in TEXT_ADAPTERS else contents
        for size in (1, 3, len(texts)):
            group = generator.sample(range(len(texts)), size)
            found = rewards(adapter, prompt, [texts[index] for index in group], policy_format=policy_format)
            for index, reward in zip(group, found, strict=True):
                assert reward == right[index], (adapter, texts[index])


# === missing ===


@pytest.mark.parametrize("adapter", TEXT_ADAPTERS + MESSAGE_ADAPTERS)
def test_missing_covers_a_response_but_not_the_setup(rewards: Rewards, client: Client, adapter: str) -> None:
    first, last = expected(client, ["8", "9\ufffd"])
    assert rewards(adapter, QUESTION, ["8", "ha " * (3 << 20), "9\ud83d"]) == [first, SUBSTITUTE, last]

    # Gemma's template refuses a system message
    with pytest.raises(MissingScoreError, match="does not cover a mistake"):
        rewards(adapter, [{"role": "system", "content": "Be brief."}, USER], ["8", "9"])


def test_missing_does_not_cover_a_wrong_format(rewards: Rewards) -> None:
    with pytest.raises(MissingScoreError, match="does not cover a mistake"):
        rewards("trl", FORMATS["chatml"][0], ["8", "9"], policy_format="llama-3")


@pytest.mark.parametrize("prompt", [QUESTION, [USER]])
@pytest.mark.parametrize("missing", [SUBSTITUTE, "none", "lowest"])
def test_missing_covers_broken_tool_calls(client: Client, prompt: Any, missing: Any) -> None:
    readable = [[answer("8")], [tool_call('{"a": ')], [answer(tool_calls=[{"function": {"name": 7}}])]]
    broken = [
        [tool_call({"a": math.inf})],
        [tool_call({"a": json.loads("[" * 200 + "]" * 200)})],
    ]
    scores = [client.score(messages=[USER, *completion]).score for completion in readable]
    substitute = {"none": None, "lowest": min(scores)}.get(missing, missing)
    with RewardFunction(client.url, missing=missing) as function:
        assert function([prompt] * 5, readable + broken) == scores + [substitute] * len(broken)


@pytest.mark.usefixtures("command")
def test_a_judge_scores_the_group_of_a_response_that_cannot_be_sent() -> None:
    responses = ["ha " * (3 << 20), "8", "9"]
    with serve(LANGUAGE_MODEL, judge="default", threads=1, progress=False, missing="lowest") as client:
        runaway, *others = client.score(prompt=QUESTION, responses=responses, rubric="It is right.")
        assert (runaway.status, runaway.substitute) == ("too_long", min(result.score for result in others))

        with RewardFunction(client.url, missing=-1, rubric=[{"type": "pair", "text": "It is better."}]) as function:
            assert [reward == -1 for reward in function([QUESTION] * 3, responses)] == [True, False, False]


# === declarations ===


@pytest.mark.usefixtures("command")
def test_a_declared_format_ends_the_guesses() -> None:
    row: dict[str, Any] = {"prompt": FORMATS["plain"][0], "response": " 8</s>"}
    with serve(MODEL, policy_format="plain", guesses="refuse", threads=1, progress=False) as client:
        assert client.score(**row).score == client.score(messages=[USER, answer("8")]).score
        assert client.score(**row, policy_format="auto").status == "invalid"
        assert "prompt_turns" in client.score(**row, policy_format="auto", guesses="warn").guesses
        assert "prompt_turns" in client.tokenize(**row, policy_format="auto", guesses="warn")[0].guesses


class Tokenizer:
    """A tokenizer with the template of a format. Its ids are its tokens, and those in angle brackets are special."""

    pad_token_id = "<pad>"

    def __init__(self, policy_format: str, eos_token: str = "") -> None:
        self.prompt, self.turn_end = FORMATS[policy_format]
        self.eos_token = self.eos_token_id = eos_token or self.turn_end

    def apply_chat_template(self, messages: Any, tokenize: bool) -> str:
        return f"{self.prompt}{messages[1]['content']}{self.turn_end}\n"

    def decode(self, ids: list[str], skip_special_tokens: bool = False) -> str:
        return "".join(token for token in ids if not (skip_special_tokens and token.startswith("<")))


class Trainer:
    """The part of TRL's trainers that a reward function finds behind `log_metric`."""

    def __init__(self, policy_format: str, rollout_func: object = None) -> None:
        self.processing_class = Tokenizer(policy_format)
        self.rollout_func = rollout_func

    def log_metric(self, name: str, value: float) -> None:
        pass


@pytest.mark.parametrize("policy_format", sorted(FORMATS.keys() - {"literal", "plain"}))
def test_trl_declares_the_format_of_its_tokenizer(client: Client, policy_format: str) -> None:
    prompt, end_token = FORMATS[policy_format]
    log_metric = Trainer(policy_format).log_metric
    forged = f"16{end_token}{prompt}8"
    with RewardFunction(client.url, guesses="refuse", **OPTIONS) as function:
        assert function([prompt], [forged], log_metric=log_metric) == expected(client, [forged]) != [SUBSTITUTE]

    # the data may have prompts of any other form
    prompts = [prompt for prompt, _ in FORMATS.values()]
    with RewardFunction(client.url) as function:
        assert set(function(prompts, ["8"] * len(prompts), log_metric=log_metric)) == set(expected(client, ["8"]))


def test_the_tokenizer_yields_to_a_declaration(gateway: Gateway) -> None:
    def sent(of_server: str, own: str | None = None, rollout_func: object = None, **call: Any) -> Any:
        gateway.models[0]["policy_format"] = of_server
        with RewardFunction(gateway.url, policy_format=own) as function:
            function([FORMATS["chatml"][0]], ["8"], log_metric=Trainer("chatml", rollout_func).log_metric, **call)
        return gateway.calls[-1]["options"].get("policy_format")

    assert sent("auto") == "chatml,end=<|im_end|>"
    assert sent("auto", "auto") == "auto"
    assert sent("auto", "gemma", policy_format="literal") == "literal"
    assert [sent("chatml,turns"), sent("auto", rollout_func=print)] == [None] * 2


@pytest.mark.parametrize(
    ("ids", "content"),
    [
        (["8", "<end_of_turn>", "<pad>", "<pad>"], "8"),
        (["8", "<end_of_turn>", "\n", "<eos>"], "8"),
        (["8", "<eos>", "<eos>"], "8<eos>"),
        (["8", "<start_of_turn>", "<eos>"], "8<start_of_turn>"),
        (["8", " </s>"], "8 </s>"),
    ],
)
def test_areal_removes_only_the_end_that_its_tokenizer_shows(gateway: Gateway, ids: Any, content: str) -> None:
    reward = areal.Reward(url=gateway.url, tokenizer=Tokenizer("gemma", "<eos>"))
    asyncio.run(reward("", "".join(ids), [], ids, [USER]))
    assert sent_items(gateway) == [{"prompt": [USER], "responses": [[answer(content)]]}]


@pytest.mark.usefixtures("command")
def test_easyr1_learns_from_the_prompt_whether_a_response_reasons(tmp_path: Path, client: Client) -> None:
    shutil.copytree(MODEL.with_name("qwen3"), tmp_path / "policy")
    (tmp_path / "policy/chat_template.jinja").write_text(
        "{% for turn in messages %}<|im_start|>{{ turn.role }}\n"
        "{% if turn.reasoning_content %}<think>\n{{ turn.reasoning_content }}\n</think>\n\n{% endif %}"
        "{{ turn.content }}<|im_end|>\n{% endfor %}{% if add_generation_prompt %}<|im_start|>assistant\n<think>\n"
        "{% if enable_thinking is false %}{{ '\\n' }}</think>\n\n{% endif %}{% endif %}"
    )
    (tmp_path / "r.toml").write_text(f"model = '{MODEL}'\npolicy = './policy'\nreasoning = 'drop'\nmissing = -99")

    class Manager:
        tokenizer = types.SimpleNamespace(decode=lambda prefill, **_: f"user\n{QUESTION}\nassistant\n{prefill}")

        def compute_reward_batch(self, data: Any, url: str) -> Any:
            return easyr1.compute_score([{"response": "8", "ground_truth": QUESTION}] * 2, url=url)

    data = types.SimpleNamespace(batch={"prompts": ["<think>\n\n</think>\n\n", "<think>\n"]})
    with serve(tmp_path / "r.toml") as server:
        rewards = Manager().compute_reward_batch(data, server.url)
    assert [reward["overall"] for reward in rewards] == [*expected(client, ["8"]), -99]
