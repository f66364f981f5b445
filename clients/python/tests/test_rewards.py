"""Tests what all adapters for trainers have in common, and the figures for TRL's log."""

from __future__ import annotations

import asyncio
import functools
import importlib
import json
import math
import sys
import threading
import types
from collections import defaultdict
from collections.abc import Callable
from pathlib import Path
from statistics import fmean
from typing import Any

import pytest

from assay_reward import FingerprintError, MissingScoreError, RefusedError, areal, easyr1, verifiers, verl
from assay_reward.groups import ServedModel
from assay_reward.stream import BYTES, CONVERSATIONS
from assay_reward.trl import AsyncRewardFunction, RewardFunction
from fake import Gateway, failed, judged, number, scored
from served import MODEL, Assay, assay_score

QUESTION = [{"role": "user", "content": "1+1?"}]
ANSWER = [{"role": "assistant", "content": "2"}]
TOOLS = [{"type": "function", "function": {"name": "add", "parameters": {"type": "object", "properties": {}}}}]
RUBRIC = [{"name": "right", "text": "It is right."}, "It is short."]
PAIR = [{"type": "pair", "text": "It is better."}]
ADAPTERS = ["trl", "async trl", "verl", "easyr1", "swift", "areal", "areal pool", "verifiers"]

Adapter = Callable[..., Callable[..., Any]]


@pytest.fixture(autouse=True)
def new_process(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ASSAY_URL", gateway.url)
    monkeypatch.setattr("assay_reward.rewards._by_options", {})
    monkeypatch.setattr("assay_reward.trl._functions", set())


def swift_function(monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]) -> Any:
    module = types.ModuleType("swift.rewards")
    vars(module).update(ORM=object, orms={})
    monkeypatch.setitem(sys.modules, "swift", types.ModuleType("swift"))
    monkeypatch.setitem(sys.modules, "swift.rewards", module)
    monkeypatch.delitem(sys.modules, "assay_reward.swift", raising=False)
    importlib.import_module("assay_reward.swift").register("helpful", **options)
    return module.orms["helpful"]()


def sent_items(gateway: Gateway) -> list[dict[str, Any]]:
    return [item for call in gateway.calls for item in call["items"]]


@pytest.fixture(params=ADAPTERS)
def adapter(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Adapter:
    """Passes options to an adapter. Returns a function that asks it for the reward of ANSWER to QUESTION.

    The arguments of that function are further columns of the data.
    """

    def batch(row: dict[str, Any]) -> dict[str, Any]:
        return {name: [value] for name, value in row.items()}

    def task(row: dict[str, Any]) -> Any:
        data = types.SimpleNamespace(**row, model_dump=lambda include: {name: row[name] for name in include})
        return types.SimpleNamespace(data=data) if row else None

    def easyr1_inputs(row: dict[str, Any]) -> list[dict[str, Any]]:
        return [{"ground_truth": {"prompt": "1+1?", **row} if row else "1+1?", "response": "2"}]

    def areal_pool(options: dict[str, Any]) -> Any:
        if options:
            monkeypatch.setenv("ASSAY_OPTIONS", json.dumps(options))
        return areal.reward_fn

    turns = [types.SimpleNamespace(model_dump=lambda turn=turn, **_: turn) for turn in QUESTION + ANSWER]
    run = asyncio.run
    adapters: dict[str, tuple[Callable[[Any], Any], Callable[[Any, Any], Any]]] = {
        "trl": (lambda options: RewardFunction(**options), lambda it, row: it([QUESTION], [ANSWER], **batch(row))[0]),
        "async trl": (
            lambda options: AsyncRewardFunction(**options),
            lambda it, row: run(it([QUESTION], [ANSWER], **batch(row)))[0],
        ),
        "verl": (dict, lambda it, row: run(verl.compute_score("x", "2", "2", {"question": QUESTION, **row}, **it))),
        "easyr1": (dict, lambda it, row: easyr1.compute_score(easyr1_inputs(row), **it)[0]["overall"]),
        "swift": (
            functools.partial(swift_function, monkeypatch),
            lambda it, row: it(["2"], messages=[QUESTION + ANSWER], **batch(row))[0],
        ),
        "areal": (lambda options: areal.Reward(**options), lambda it, row: run(it("", "2", [], [], QUESTION, **row))),
        "areal pool": (areal_pool, lambda it, row: it("", "2", [], [], QUESTION, **row)),
        "verifiers": (
            lambda options: verifiers.reward_function("helpful", **options),
            lambda it, row: run(it(task(row), types.SimpleNamespace(messages=turns))),
        ),
    }
    create, call = adapters[request.param]

    def configured(**options: Any) -> Callable[..., Any]:
        function = create(options)
        return lambda **row: call(function, row)

    return configured


# === all adapters ===


def test_options_reach_the_gateway(adapter: Adapter, gateway: Gateway) -> None:
    options = {"model": "rm", "max_length": 9, "truncation": "left", "system_message": "join", "reasoning": "drop"}
    options |= {"policy_format": "chatml", "strict_special_tokens": True, "guesses": "refuse", "rubric_lines": "text"}
    adapter(**options, tools=TOOLS, chat_template_kwargs={"enable_thinking": False})()
    [call] = gateway.calls
    assert call["options"] == options
    assert (call["items"][0]["tools"], call["items"][0]["chat_template_kwargs"]) == (TOOLS, {"enable_thinking": False})


def test_options_come_from_the_environment(adapter: Adapter, gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ASSAY_OPTIONS", '{"model": "rm"}')
    adapter()()
    adapter(model="other")()
    assert [call["options"]["model"] for call in gateway.calls] == ["rm", "other"]
    monkeypatch.setenv("ASSAY_OPTIONS", "model=rm")
    with pytest.raises(ValueError, match="ASSAY_OPTIONS is not a JSON object"):
        adapter()()


def test_substitutes_in_an_outage_are_logged_again_and_again(
    adapter: Adapter, gateway: Gateway, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("assay_reward.substitutes.OUTAGE_WARNING_SECONDS", 0)
    reward = adapter(missing=-50, on_outage="substitute")
    gateway.score = lambda _: failed("too_long")
    assert [reward(), reward()] == [-50, -50]
    gateway.score = lambda _: failed("internal")
    assert [reward(), reward()] == [-50, -50]

    first, *outage = (message for message in caplog.messages if message.startswith("missing=-50"))
    assert "too_long" in first
    assert len(outage) == 2
    assert "has not computed, 2 so far" in outage[1]


def test_an_outage_is_an_error_beside_a_number(adapter: Adapter, gateway: Gateway) -> None:
    reward = adapter(missing=-50)
    gateway.score = lambda _: failed("too_long")
    assert reward() == -50
    gateway.score = lambda _: failed("internal")
    with pytest.raises(MissingScoreError, match="has not computed"):
        reward()
    with pytest.raises(ValueError, match="on_outage is 'fail'"):
        adapter(on_outage="fail")()


def test_the_substitute_of_a_reward_file_covers_no_outage(
    adapter: Adapter, gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    served = ServedModel(is_judge=False, compares_responses=False, policy_format="auto", missing="-50")
    monkeypatch.setattr(ServedModel, "find", lambda *_: served)
    gateway.score = lambda _: failed("too_long")
    assert adapter()() == -50
    gateway.score = lambda _: failed("internal")
    with pytest.raises(MissingScoreError, match="has not computed"):
        adapter()()


def test_a_missing_score_is_an_error_or_the_given_number(adapter: Adapter, gateway: Gateway) -> None:
    gateway.score = lambda _: failed("too_long")
    with pytest.raises(MissingScoreError, match="too_long"):
        adapter()()
    assert adapter(missing=-10)() == -10.0
    with pytest.raises(ValueError, match="missing is nan"):
        adapter(missing=math.nan)()


def test_the_first_replaced_score_is_one_warning(
    adapter: Adapter, gateway: Gateway, caplog: pytest.LogCaptureFixture
) -> None:
    reward = adapter(missing=-1)
    reward()
    assert not caplog.messages

    gateway.score = lambda _: failed("too_long")
    assert [reward(), reward()] == [-1.0, -1.0]
    message, counts = caplog.messages
    assert counts == "of 2 responses so far: 1 fallback/too_long"
    assert message.startswith("missing=-1 replaces a score")
    assert message.endswith("too_long: messages[0]: no score")


def test_a_promotion_is_an_error(adapter: Adapter, gateway: Gateway) -> None:
    reward = adapter()
    reward()
    gateway.score = lambda text: scored(text) | {"fingerprint": "f2"}
    with pytest.raises(FingerprintError, match=r"promoted.*dtype.*mixed_fingerprints=True"):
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
    prompts = [QUESTION] * 3 + [[*QUESTION, *ANSWER, *QUESTION]] * 4
    completions = [
        [{"role": "assistant", "content": text}] for text in ("The tag is </s>", "", " 3\n", "a", "b", "c", "d")
    ]
    rows = [{"messages": prompt + completion} for prompt, completion in zip(prompts, completions, strict=True)]
    expected = [line["scores"][0] for line in assay_score(tmp_path, rows)]
    assert RewardFunction(assay.url)(prompts, completions) == expected


def test_a_group_is_split_when_it_has_too_many_or_too_long_responses(gateway: Gateway) -> None:
    def sizes(responses: list[str]) -> list[int]:
        gateway.calls.clear()
        RewardFunction()(["a"] * len(responses), responses)
        return sorted((len(item["responses"]) for item in sent_items(gateway)), reverse=True)

    assert sizes(["b"] * (CONVERSATIONS + 2)) == [CONVERSATIONS, 2]
    assert sizes(["b" * (BYTES // 2)] * 5) == [2, 2, 1]
    gateway.models[0]["judge"] = "d1"
    assert sizes(["b"] * (CONVERSATIONS + 2)) == [CONVERSATIONS + 2]
    gateway.models[0] |= {"judge": "", "compares_responses": True}
    assert sizes(["b" * (BYTES // 2)] * 5) == [5]


# === judges ===


class Trainer:
    """The part of TRL's trainers that a reward function finds behind `log_metric`."""

    num_generations = 4
    num_generations_eval = 2

    def __init__(self, *, training: bool = True) -> None:
        self.model = types.SimpleNamespace(training=training)

    def log_metric(self, name: str, value: float) -> None:
        pass


@pytest.fixture
def judge(gateway: Gateway) -> Gateway:
    gateway.models[0]["judge"] = "d1"
    gateway.score = judged
    return gateway


@pytest.mark.parametrize("is_judge", [False, True])
def test_every_model_gets_the_rubric_column(gateway: Gateway, monkeypatch: pytest.MonkeyPatch, is_judge: bool) -> None:
    gateway.models[0]["judge"] = "d1" if is_judge else ""
    turns = [types.SimpleNamespace(model_dump=lambda turn=turn, **_: turn) for turn in QUESTION + ANSWER]
    data = types.SimpleNamespace(rubric=RUBRIC, model_dump=lambda include: dict.fromkeys(include, RUBRIC))

    RewardFunction()([QUESTION], [ANSWER], rubric=[RUBRIC])
    asyncio.run(AsyncRewardFunction()([QUESTION], [ANSWER], rubric=[RUBRIC]))
    asyncio.run(verl.compute_score("x", "2", "2", {"question": "a", "rubric": RUBRIC}))
    easyr1.compute_score([{"ground_truth": {"prompt": "a", "rubric": RUBRIC}, "response": "2"}])
    swift_function(monkeypatch, {})(["2"], messages=[QUESTION + ANSWER], rubric=[RUBRIC])
    areal.reward_fn("", "2", [], [], QUESTION, rubric=RUBRIC)
    asyncio.run(areal.Reward()("", "2", [], [], QUESTION, rubric=RUBRIC))
    asyncio.run(verifiers.assay(types.SimpleNamespace(data=data), types.SimpleNamespace(messages=turns)))
    assert [item.get("rubric") for item in sent_items(gateway)] == [RUBRIC] * len(ADAPTERS)


def test_the_rubric_option_needs_a_judge(adapter: Adapter, gateway: Gateway) -> None:
    reward = adapter(rubric=RUBRIC, missing=0)
    with pytest.raises(RefusedError, match="no judge"):
        reward()
    gateway.score = judged
    reward()
    assert sent_items(gateway)[-1]["rubric"] == RUBRIC


@pytest.mark.parametrize("status", ["low_mass", "no_verdict"])
def test_an_unreadable_verdict_is_a_missing_score(adapter: Adapter, judge: Gateway, status: str) -> None:
    judge.score = lambda text: judged(text) | failed(status)
    with pytest.raises(MissingScoreError, match=status):
        adapter()()
    assert adapter(missing=-1)() == -1.0
    assert len(judge.calls) == 2


def test_missing_does_not_cover_a_bad_rubric(adapter: Adapter, judge: Gateway) -> None:
    reward = adapter(missing=0.0)
    with pytest.raises(MissingScoreError, match=r"rubric\[0\]\.weight: nan is not a finite number"):
        reward(rubric=[{"text": "x", "weight": math.nan}])

    judge.score = lambda _: failed("invalid") | {"problem": {"code": "bad_request", "path": "rubric", "message": "no"}}
    with pytest.raises(MissingScoreError, match=r"rubric: no .missing=0\.0 does not cover"):
        reward()
    judge.score = lambda _: failed("invalid", "label")
    with pytest.raises(MissingScoreError, match="does not cover"):
        reward()
    judge.score = lambda _: failed("invalid", "special_token")
    assert reward() == 0.0


def test_rubrics_change_nothing_for_a_reward_model(adapter: Adapter, gateway: Gateway) -> None:
    reward = adapter(missing=-1)
    assert reward(rubrics=RUBRIC) == reward(rubric=[{"text": "x", "weight": math.nan}]) == reward() != -1
    gateway.score = lambda _: failed("invalid", "label")
    with pytest.raises(MissingScoreError, match="a mistake in the data"):
        reward()


@pytest.mark.parametrize("name", ["rubrics", "Rubric", "RUBRICS", "checklist"])
def test_a_judge_gets_a_rubric_under_another_name(adapter: Adapter, judge: Gateway, name: str) -> None:
    reward = adapter(missing=0.0)
    reward(**{name: RUBRIC})
    reward(metadata={name: RUBRIC}, rubric=[])
    reward(**{name: RUBRIC}, rubric="own")
    adapter(rubric="option")(**{name: RUBRIC})
    assert [item["rubric"] for item in sent_items(judge)] == [RUBRIC, RUBRIC, "own", "option"]


def test_the_rubric_column_can_be_named(adapter: Adapter, judge: Gateway) -> None:
    reward = adapter(rubric_column="checks", missing=0.0)
    reward(checks=RUBRIC, rubric="other")
    reward(checks=None, rubrics="other")
    with pytest.raises(ValueError, match=r"rubric_column is 'checks', but .* no such column"):
        reward(rubric=RUBRIC)

    adapter(rubric_column="rubrics")(rubrics=RUBRIC)
    adapter(rubric_column="")(rubric="other", rubrics="other")
    assert [item.get("rubric") for item in sent_items(judge)] == [RUBRIC, None, RUBRIC, None]


def test_the_rubric_column_can_be_a_path(adapter: Adapter, judge: Gateway) -> None:
    adapter()(reward_model={"rubrics": RUBRIC})
    adapter(rubric_column="reward_model.rubrics")(reward_model={"rubrics": RUBRIC}, rubric="other")
    reward = adapter(rubric_column="task.grading.checks", missing=0.0)
    reward(task={"grading": json.dumps({"checks": RUBRIC})})
    reward(task=None)
    with pytest.raises(ValueError, match="no such column"):
        reward(task={"grading": {"check": RUBRIC}})
    assert [item.get("rubric") for item in sent_items(judge)] == [RUBRIC, RUBRIC, RUBRIC, None]


def test_the_judge_option_needs_a_model_to_serve(adapter: Adapter, judge: Gateway) -> None:
    with pytest.raises(TypeError, match=r"judge is for a model that the reward function serves itself.*model="):
        adapter(url=judge.url, judge="pairwise")()


def test_the_responses_to_a_prompt_and_rubric_are_one_item_wherever_they_are(judge: Gateway) -> None:
    rewards = RewardFunction()(["a"] * 4, ["1", "2", "1", "4"], rubric=["x", "y", "x", "y"])
    assert [(item["rubric"], item["responses"]) for item in sent_items(judge)] == [("x", ["1", "1"]), ("y", ["2", "4"])]
    assert rewards == [number(json.dumps(["a", response])) for response in "1214"]


def test_the_model_is_found_by_name_or_alias(gateway: Gateway) -> None:
    gateway.models.append({"name": "judge", "aliases": ["other"], "judge": "d1"})
    assert [ServedModel.find(gateway.models, model).is_judge for model in ("fake", "judge", "other")] == [
        False,
        True,
        True,
    ]


def test_one_response_is_never_compared(adapter: Adapter, judge: Gateway) -> None:
    judge.score = lambda _: failed("invalid")
    for rubric in (PAIR, json.dumps(PAIR)):
        with pytest.raises(ValueError, match=r"compares the responses.*one response alone"):
            adapter(rubric=rubric, missing=0)()

    judge.models[0]["compares_responses"] = True
    with pytest.raises(ValueError, match="one response alone"):
        adapter(rubric="It is better.", missing=0)()
    with pytest.raises(ValueError, match="one response alone"):
        adapter(missing=0)()


def test_a_rubric_without_pairs_replaces_the_pairs_of_the_judge(judge: Gateway) -> None:
    judge.models[0]["compares_responses"] = True
    assert RewardFunction()(["a"], ["1"], rubric=[RUBRIC]) == [number('["a", "1"]')]


def test_compared_groups_are_those_of_trl(judge: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WORLD_SIZE", "2")
    # neither the model's listing nor the rubric shows this pair
    judge.score = lambda text: judged(text, disagreement=0.1)
    function = RewardFunction()

    function(["a"] * 8, list("12345678"), log_metric=Trainer().log_metric)
    function(["a"] * 4, list("1234"), log_metric=Trainer(training=False).log_metric)
    assert ["".join(item["responses"]) for item in sent_items(judge)] == ["1234", "5678", "12", "34"]

    with pytest.raises(ValueError, match=r"2 of the 4 responses.*multiple of num_generations"):
        function(list("aaaabb"), list("123456"), log_metric=Trainer().log_metric)
    with pytest.raises(ValueError, match="may divide a group over its processes"):
        function(["a"] * 4, list("1234"))
    with pytest.raises(ValueError, match="may divide a group over its processes"):
        swift_function(monkeypatch, {})(["2"] * 2, messages=[QUESTION + ANSWER] * 2)
    with pytest.raises(ValueError, match="more than one plain message"):
        function([QUESTION] * 4, [[ANSWER[0] | {"reasoning_content": "hm"}]] * 4, log_metric=Trainer().log_metric)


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
        "reward": 26 / 13, "response_length": 33 / 14, "repeated": 1 / 13, "longest_wins": 1 / 3, "no_spread": 1 / 5,
        "truncated": 1 / 14, "missing": 1 / 14, "fallback/too_long": 1 / 14,
    })  # fmt: skip

    collapsed = logged(function, {"no spread": ["1", "1"], "new": ["1", "1"]})
    assert (collapsed["repeated"], collapsed["no_spread"]) == (3 / 4, 1)
    assert "longest_wins" not in collapsed


def test_a_judge_adds_its_criteria_and_its_label_mass(judge: Gateway) -> None:
    def score(text: str) -> dict[str, Any]:
        response = json.loads(text)[1]
        if response == "low":
            return judged(text, value=1.0, label_mass=0.1) | failed("low_mass")
        return judged(text, value=float(response))

    judge.score = score
    figures = logged(RewardFunction(missing="none"), {"a": ["0.2", "0.4", "low"]})
    names = ["criteria/right", "label_mass", "low_mass", "missing"]
    assert [figures[name] for name in names] == pytest.approx([0.3, 2.6 / 6, 1 / 3, 1 / 3])
    assert [name for name in figures if name.startswith("criteria")] == ["criteria/right"]


def test_the_names_of_criteria_are_bounded(judge: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("assay_reward.metrics.MAX_CRITERION_NAMES", 2)
    judge.score = lambda text: judged(text, name=json.loads(text)[1])
    function = RewardFunction()
    assert [f"criteria/{name}" in logged(function, {"a": [name]}) for name in "xyzx"] == [True, True, False, True]


def test_a_rubric_column_changes_no_figure_of_a_reward_model() -> None:
    with_column: dict[str, float] = {}
    without: dict[str, float] = {}
    RewardFunction(name="a")(["a"] * 2, ["1"] * 2, log_metric=with_column.__setitem__, rubric=["x", "y"])
    RewardFunction(name="a")(["a"] * 2, ["1"] * 2, log_metric=without.__setitem__)
    assert without
    assert with_column == without


def test_the_length_is_that_of_all_that_the_policy_has_written() -> None:
    call: Any = {"role": "assistant", "content": None, "reasoning_content": "hm", "tool_calls": [{"name": "f"}]}
    answer: Any = {"role": "assistant", "content": [{"type": "text", "text": "größer"}]}
    values: dict[str, float] = {}
    RewardFunction()([QUESTION], [[call, {"role": "tool", "content": "123"}, answer]], log_metric=values.__setitem__)
    assert values["assay/response_length"] == len("hm" + "f" + "größer")


def test_the_memory_of_responses_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("assay_reward.metrics.MAX_REMEMBERED_RESPONSES", 2)
    function = RewardFunction()
    assert [logged(function, {"a": [response]})["repeated"] for response in "121312"] == [0, 0, 1, 0, 1, 0]


def test_all_processes_of_an_older_trl_log_the_same_names(judge: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setitem(sys.modules, "trl", types.SimpleNamespace(__version__="1.2.0"))
    figures = logged(RewardFunction(), {"a": ["1", "1"]})
    assert math.isnan(figures["longest_wins"])
    assert "criteria/right" not in figures


@pytest.mark.parametrize("function", [RewardFunction, AsyncRewardFunction])
def test_a_batch_of_long_rollouts_is_under_way_at_once(gateway: Gateway, function: Any) -> None:
    calls = 40
    all_have_arrived = threading.Barrier(calls)

    def score(text: str) -> dict[str, Any]:
        all_have_arrived.wait(60)
        return scored(text)

    gateway.score = score
    rewards = function()([str(index) for index in range(calls)], ["x" * BYTES] * calls)
    assert len(asyncio.run(rewards) if asyncio.iscoroutine(rewards) else rewards) == calls
    assert not all_have_arrived.broken


@pytest.mark.parametrize(("per_minute", "calls"), [(480, 16), (40 * CONVERSATIONS, 40), (10**6, 100)])
def test_the_calls_under_way_fit_into_a_minute_of_the_rate(gateway: Gateway, per_minute: int, calls: int) -> None:
    listing = {"models": gateway.models, "largest_message": gateway.largest}
    gateway.listing_fault = lambda handler: handler.answer(200, listing, x_ratelimit_limit_requests=str(per_minute))
    assert RewardFunction()._rewards._arguments()["calls"] == calls
