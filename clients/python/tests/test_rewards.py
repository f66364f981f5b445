"""Tests what all adapters for trainers have in common, and the figures for TRL's log."""

from __future__ import annotations

import asyncio
import importlib
import json
import math
import sys
import types
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import fmean
from typing import Any

import pytest

from assay_reward import FingerprintError, MissingScoreError, areal, easyr1, verifiers, verl
from assay_reward.rewards import Rewards
from assay_reward.stream import BYTES, CONVERSATIONS
from assay_reward.trl import AsyncRewardFunction, RewardFunction
from fake import Gateway, failed, scored
from served import MODEL, Assay, assay_score

QUESTION = [{"role": "user", "content": "1+1?"}]
ANSWER = [{"role": "assistant", "content": "2"}]
TOOLS = [{"type": "function", "function": {"name": "add", "parameters": {"type": "object", "properties": {}}}}]
ADAPTERS = ["trl", "async trl", "verl", "easyr1", "swift", "areal", "areal pool", "verifiers"]

Adapter = Callable[..., Callable[[], Any]]


@pytest.fixture(autouse=True)
def new_process(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ASSAY_URL", gateway.url)
    monkeypatch.setattr("assay_reward.rewards._by_options", {})
    monkeypatch.setattr("assay_reward.trl._functions", set())


@pytest.fixture(params=ADAPTERS)
def adapter(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Adapter:
    """Passes options to an adapter. Returns a function that asks it for the reward of ANSWER to QUESTION."""

    def swift(options: dict[str, Any]) -> Any:
        module = types.ModuleType("swift.rewards")
        vars(module).update(ORM=object, orms={})
        monkeypatch.setitem(sys.modules, "swift", types.ModuleType("swift"))
        monkeypatch.setitem(sys.modules, "swift.rewards", module)
        monkeypatch.delitem(sys.modules, "assay_reward.swift", raising=False)
        importlib.import_module("assay_reward.swift").register("helpful", **options)
        return module.orms["helpful"]()

    def areal_pool(options: dict[str, Any]) -> Any:
        if options:
            monkeypatch.setenv("ASSAY_OPTIONS", json.dumps(options))
        return areal.reward_fn

    turns = [types.SimpleNamespace(model_dump=lambda turn=turn, **_: turn) for turn in QUESTION + ANSWER]
    run = asyncio.run
    adapters: dict[str, tuple[Callable[[Any], Any], Callable[[Any], Any]]] = {
        "trl": (lambda options: RewardFunction(**options), lambda it: it([QUESTION], [ANSWER])[0]),
        "async trl": (lambda options: AsyncRewardFunction(**options), lambda it: run(it([QUESTION], [ANSWER]))[0]),
        "verl": (dict, lambda it: run(verl.compute_score("x", "2", "2", {"question": QUESTION}, **it))),
        "easyr1": (
            dict,
            lambda it: easyr1.compute_score([{"ground_truth": "1+1?", "response": "2"}], **it)[0]["overall"],
        ),
        "swift": (swift, lambda it: it(["2"], messages=[QUESTION + ANSWER])[0]),
        "areal": (lambda options: areal.Reward(**options), lambda it: run(it("", "2", [], [], QUESTION))),
        "areal pool": (areal_pool, lambda it: it("", "2", [], [], QUESTION)),
        "verifiers": (
            lambda options: verifiers.reward_function("helpful", **options),
            lambda it: run(it(None, types.SimpleNamespace(messages=turns))),
        ),
    }
    create, call = adapters[request.param]

    def configured(**options: Any) -> Callable[[], Any]:
        function = create(options)
        return lambda: call(function)

    return configured


# === all adapters ===


def test_options_reach_the_gateway(adapter: Adapter, gateway: Gateway) -> None:
    options = {"model": "rm", "max_length": 9, "truncation": "left", "system_message": "join", "reasoning": "drop"}
    adapter(**options, tools=TOOLS, chat_template_kwargs={"enable_thinking": False})()
    [call] = gateway.calls
    assert call["options"] == options | {"strict_special_tokens": False}
    assert (call["items"][0]["tools"], call["items"][0]["chat_template_kwargs"]) == (TOOLS, {"enable_thinking": False})


def test_options_come_from_the_environment(adapter: Adapter, gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ASSAY_OPTIONS", '{"model": "rm"}')
    adapter()()
    adapter(model="other")()
    assert [call["options"]["model"] for call in gateway.calls] == ["rm", "other"]
    monkeypatch.setenv("ASSAY_OPTIONS", "model=rm")
    with pytest.raises(ValueError, match="ASSAY_OPTIONS is not a JSON object"):
        adapter()()


def test_a_missing_score_is_an_error_or_the_given_number(adapter: Adapter, gateway: Gateway) -> None:
    gateway.score = lambda _: failed("too_long")
    with pytest.raises(MissingScoreError, match="too_long"):
        adapter()()
    assert adapter(missing=-10)() == -10.0
    with pytest.raises(ValueError, match="missing is nan"):
        adapter(missing=math.nan)()


def test_a_promotion_is_an_error(adapter: Adapter, gateway: Gateway) -> None:
    reward = adapter()
    reward()
    gateway.score = lambda text: scored(text) | {"fingerprint": "f2"}
    with pytest.raises(FingerprintError, match=r"promoted.*mixed_fingerprints=True"):
        reward()


def test_an_allowed_promotion_is_one_warning(
    adapter: Adapter, gateway: Gateway, caplog: pytest.LogCaptureFixture
) -> None:
    reward = adapter(mixed_fingerprints=True)
    reward()
    gateway.score = lambda text: scored(text) | {"fingerprint": "f2", "score": 7.0}
    assert [reward(), reward()] == [7.0, 7.0]
    assert caplog.messages == ["rewards now come from other weights or hardware, with the fingerprint f2"]


@pytest.mark.usefixtures("command")
def test_a_model_takes_the_place_of_an_address(adapter: Adapter, tmp_path: Path) -> None:
    [line] = assay_score(tmp_path, [{"messages": QUESTION + ANSWER}])
    assert [adapter(url=str(MODEL), threads=1, progress=False)()] == line["scores"]


# === single adapters ===


def test_verl_says_where_the_prompt_belongs() -> None:
    with pytest.raises(KeyError, match=r"no prompt under 'question'.*reward_kwargs\.prompt=KEY.*has split, index"):
        asyncio.run(verl.compute_score("x", "2", "2", {"split": "train", "index": 0}))


def test_verl_warns_of_arguments_that_are_not_its_own_or_options(caplog: pytest.LogCaptureFixture) -> None:
    arguments: dict[str, Any] = {"reward_router_address": None, "reward_model_tokenizer": object(), "modle": "rm"}
    for _ in range(2):
        asyncio.run(verl.compute_score("x", "2", "2", {"question": "1+1?"}, **arguments))
    assert [message.partition(":")[0] for message in caplog.messages] == ["ignoring modle"]
    with pytest.raises(ValueError, match="this trainer needs a number"):
        asyncio.run(verl.compute_score("x", "2", "2", {"question": "1+1?"}, missing="none"))


def test_columns_of_the_data_reach_the_template(gateway: Gateway) -> None:
    RewardFunction()(["a", "a"], ["1", "2"], tools=[TOOLS, None], level=[1, 2])
    RewardFunction(tools=[])(["a"], ["1"], tools=[TOOLS])
    asyncio.run(verl.compute_score("x", "2", "2", {"question": "a", "tools": TOOLS}))
    areal.reward_fn("", "2", [], [], QUESTION, tools=TOOLS)
    sent = [item.get("tools") for call in gateway.calls for item in call["items"]]
    assert sent == [TOOLS, None, [], TOOLS, TOOLS]


def test_reward_functions_have_different_names() -> None:
    functions = [RewardFunction(), AsyncRewardFunction(), RewardFunction(model="a"), RewardFunction(model="b")]
    functions += [RewardFunction(model="a", truncation="left"), RewardFunction(model="a", name="mine")]
    assert [function.__name__ for function in functions] == ["assay", "assay_2", "a", "b", "a_2", "mine"]


def test_the_responses_to_a_prompt_are_sent_as_a_group(gateway: Gateway) -> None:
    completions = [[{"role": "assistant", "content": str(number)}] for number in range(70)]
    thinking = [{"role": "assistant", "content": "2", "reasoning_content": "hm"}]
    RewardFunction()([QUESTION] * 71, [*completions, thinking])
    items = [item for call in gateway.calls for item in call["items"]]
    assert sorted(len(item.get("responses", ())) for item in items) == [0, 6, 64]
    assert {"messages": QUESTION + thinking} in items


def test_groups_have_the_scores_of_their_conversations(assay: Assay, tmp_path: Path) -> None:
    prompts = [QUESTION] * 3 + [[*QUESTION, *ANSWER, *QUESTION]] * 2 + [QUESTION + ANSWER] * 2
    completions = [[{"role": "assistant", "content": text}] for text in ("2", "", " 3\n", "a", "b", "c", "d")]
    rows = [{"messages": prompt + completion} for prompt, completion in zip(prompts, completions, strict=True)]
    expected = [line["scores"][0] for line in assay_score(tmp_path, rows)]
    assert RewardFunction(assay.url, missing="none")(prompts, completions) == expected


def test_a_group_is_split_when_it_has_too_many_or_too_long_responses(gateway: Gateway) -> None:
    def sizes(responses: list[str]) -> list[int]:
        rows = [{"prompt": "a", "responses": [response]} for response in responses]
        return [len(group["responses"]) for group in Rewards({"url": gateway.url})._groups(rows)]

    assert sizes(["b"] * (CONVERSATIONS + 2)) == [CONVERSATIONS, 2]
    assert sizes(["b" * (BYTES // 2)] * 5) == [2, 2, 1]


# === figures ===


def logged(function: RewardFunction, groups: dict[str, list[str]]) -> dict[str, float]:
    values = defaultdict(list)
    prompts = [prompt for prompt, responses in groups.items() for _ in responses]
    completions = [response for responses in groups.values() for response in responses]
    function(prompts, completions, log_metric=lambda name, value: values[name].append(value))
    return {name.removeprefix("assay/"): fmean(each) for name, each in values.items()}


def test_figures_are_measured_within_groups(gateway: Gateway) -> None:
    def score(text: str) -> dict[str, Any]:
        response = json.loads(text)[1]
        if response == "lost":
            return failed("too_long")
        return scored(text) | {"score": float(response[0]), "status": "truncated" if "cut" in response else "ok"}

    gateway.score = score
    function = RewardFunction(missing="none")
    groups = {
        "wins": ["1", "2....", "lost"],
        "shares the highest score": ["1", "3..", "3cut"],
        "loses": ["5", "4.."],
        "two are the longest": ["1.", "2."],
        "no spread": ["1", "1", "1..."],
        "alone": ["1"],
    }
    assert logged(function, groups) == pytest.approx({
        "reward": 26 / 13, "response_length": 29 / 13, "repeated": 1 / 13, "longest_wins": 1 / 3, "no_spread": 1 / 5,
        "truncated": 1 / 14, "missing": 1 / 14,
    })  # fmt: skip

    collapsed = logged(function, {"no spread": ["1", "1"], "new": ["1", "1"]})
    assert (collapsed["repeated"], collapsed["no_spread"]) == (3 / 4, 1)
    assert "longest_wins" not in collapsed


def test_the_length_is_that_of_all_that_the_policy_has_written() -> None:
    call: Any = {"role": "assistant", "content": None, "reasoning_content": "hm", "tool_calls": [{"name": "f"}]}
    answer: Any = {"role": "assistant", "content": [{"type": "text", "text": "größer"}]}
    values: dict[str, float] = {}
    RewardFunction()([QUESTION], [[call, {"role": "tool", "content": "123"}, answer]], log_metric=values.__setitem__)
    assert values["assay/response_length"] == len('hm[{"name":"f"}]größer')


def test_the_memory_of_responses_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("assay_reward.metrics.MAX_REMEMBERED_RESPONSES", 2)
    function = RewardFunction()
    assert [logged(function, {"a": [response]})["repeated"] for response in "121312"] == [0, 0, 1, 0, 1, 0]


def test_all_processes_of_an_older_trl_log_the_same_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setitem(sys.modules, "trl", types.SimpleNamespace(__version__="1.2.0"))
    assert math.isnan(logged(RewardFunction(), {"a": ["1", "1"]})["longest_wins"])
