"""Tests with the real `assay` that all of a rollout reaches the chat template, and only once."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pandas
import pyarrow
import pytest

from assay_reward import Client, MissingScoreError, serve
from assay_reward.trl import RewardFunction
from served import MODEL, Assay

QUESTION = [{"role": "user", "content": "2 + 2?"}]
ANSWER = [{"role": "assistant", "content": "4"}]
TEMPLATE = (
    "{% for tool in tools or [] %}tool {{ tool.function.name }};{% endfor %}"
    "{% for document in documents or [] %}document {{ document.title }};{% endfor %}"
    "{% if style is defined %}style {{ style }};{% endif %}"
    "{% for turn in messages %}{{ turn.role }} {{ turn.content }};{% endfor %}"
)


def score(assay: Assay, prompt: str = "2 + 2?") -> float:
    with Client(assay.url) as client:
        return client.score(prompt=prompt, response="4").score


@pytest.mark.usefixtures("command")
def test_tools_documents_and_arguments_reach_the_template(tmp_path: Path) -> None:
    template = tmp_path / "template.jinja"
    template.write_text(TEMPLATE)
    tools = [{"type": "function", "function": {"name": "add"}}]
    fields: dict[str, Any] = {
        "tools": tools,
        "documents": [{"title": "sums"}],
        "chat_template_kwargs": {"style": "dry"},
    }

    with serve(MODEL, chat_template=template) as client:
        [tokenized] = client.tokenize(prompt="2 + 2?", response="4", **fields)
        assert tokenized.text.endswith("tool add;document sums;style dry;user 2 + 2?;assistant 4;")
        expected = client.score(input_ids=tokenized.ids).score
        as_text: dict[str, Any] = {**fields, "tools": json.dumps(tools)}
        assert client.score(messages=QUESTION + ANSWER, **as_text).score == expected

        columns = {name: [value] * 2 for name, value in fields.items()}
        assert RewardFunction(client.url)([QUESTION] * 2, [ANSWER] * 2, **columns) == [expected] * 2
        assert RewardFunction(client.url, **fields)([QUESTION], [ANSWER]) == [expected]


@pytest.mark.usefixtures("command")
def test_the_nulls_that_arrow_adds_do_not_reach_the_template(tmp_path: Path) -> None:
    def episode(**arguments: Any) -> dict[str, Any]:
        call = {"type": "function", "function": {"name": "f", "arguments": arguments}}
        tool = {"type": "function", "function": {"name": "f", "parameters": arguments}}
        return {"prompt": [*QUESTION, {**ANSWER[0], "tool_calls": [call]}], "response": "4", "tools": [tool]}

    template = tmp_path / "template.jinja"
    template.write_text("{{ tools | tojson }}{{ messages[1].tool_calls | tojson }}" + TEMPLATE)
    rows = [episode(a="twelve") | {"chosen": 0}, episode(word="eight") | {"chosen": 1}]
    table = pyarrow.Table.from_pylist(rows)
    batch = table.to_pydict()

    with serve(MODEL, chat_template=template) as client:
        expected = [row.results[0].score for row in client.score_many(rows)]
        for form in (table, batch, table.to_pandas()):
            assert [row.scores[0] for row in client.score_many(form)] == expected
        assert RewardFunction(client.url)(batch["prompt"], batch["response"], tools=batch["tools"]) == expected

        [with_own_null] = client.score_many([episode(a="twelve", word=None)])
        assert with_own_null.results[0].score != expected[0]


@pytest.mark.usefixtures("command")
def test_pandas_changes_no_integer_of_a_call_silently(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    def episodes(number: float) -> list[dict[str, Any]]:
        calls = [{"function": {"name": "f", "arguments": each}} for each in ({"a": number}, {"word": "eight"})]
        return [{"messages": [*QUESTION, {**ANSWER[0], "tool_calls": [call]}]} for call in calls]

    def scores(rows: Any) -> list[float]:
        return [row.results[0].score for row in client.score_many(rows)]

    template = tmp_path / "template.jinja"
    template.write_text("{{ messages[1].tool_calls | tojson }}" + TEMPLATE)
    table = pyarrow.Table.from_pylist(episodes(12))
    with serve(MODEL, chat_template=template) as client:
        with pytest.raises(ValueError, match=r"function\.arguments\.a into floats.*ArrowDtype"):
            scores(table.to_pandas())
        assert scores(table.to_pandas(types_mapper=pandas.ArrowDtype)) == scores(episodes(12))
        assert scores(pandas.DataFrame(episodes(12.0))) == scores(episodes(12.0)) != scores(episodes(12))
        assert scores(pyarrow.Table.from_pylist(episodes(0.5)).to_pandas()) == scores(episodes(0.5))

        assert "into floats" not in caplog.text
        scores(table.to_pandas().head(1))
        assert "into floats" in caplog.text


def test_a_refused_system_message_names_the_option_that_helps(assay: Assay) -> None:
    prompts = [[{"role": "system", "content": "Be brief."}, *QUESTION]]
    with pytest.raises(MissingScoreError, match="system_message"):
        RewardFunction(assay.url)(prompts, [ANSWER])
    assert RewardFunction(assay.url, system_message="drop")(prompts, [ANSWER]) == [score(assay)]
    assert RewardFunction(assay.url, system_message="join")(prompts, [ANSWER]) == [score(assay, "Be brief.\n\n2 + 2?")]


def test_reasoning_is_kept_or_dropped(assay: Assay) -> None:
    completions = ["<think>Two and two.</think>4"]
    assert RewardFunction(assay.url)(["2 + 2?"], completions) != [score(assay)]
    assert RewardFunction(assay.url, reasoning="drop")(["2 + 2?"], completions) == [score(assay)]


def test_a_rendered_prompt_is_parsed(assay: Assay) -> None:
    prompt = "<|im_start|>user\n2 + 2?<|im_end|>\n<|im_start|>assistant\n"
    function = RewardFunction(assay.url)
    assert function([prompt], ["4"]) == function([prompt], [ANSWER]) == [score(assay)]


def test_logged_rollouts_can_be_scored_again(assay: Assay) -> None:
    rows: list[dict[str, Any]] = [
        {"prompt": QUESTION, "completion": ANSWER, "advantage": 0.5},
        {"input": "user\n2 + 2?\nassistant\n", "output": "4", "score": 1.0, "step": 3},
    ]
    with Client(assay.url) as client:
        assert [scored.scores for scored in client.score_many(rows)] == [[score(assay)]] * 2


@pytest.mark.usefixtures("command")
def test_a_reward_file_gives_the_policy_and_the_substitute(assay: Assay, tmp_path: Path) -> None:
    file = tmp_path / "helpful.toml"
    file.write_text(f"model = '{MODEL}'\npolicy = '{MODEL.parent}/qwen3'\nmax_length = 64\nmissing = -50")
    prompts = ["<|im_start|>user\n2 + 2?<|im_end|>\n<|im_start|>assistant\n"] * 2

    with RewardFunction(file) as reward:
        assert reward(prompts, ["4<|im_end|>", "wait " * 99]) == [score(assay), -50]
        with pytest.raises(MissingScoreError, match="no response fits after this prompt"):
            reward(["wait " * 99], ["4"])
        with pytest.raises(ValueError, match="the reward's file sets it to -50"):
            RewardFunction(reward.url, key=reward._rewards.client.key, missing=-1)(prompts, ["4", "5"])


@pytest.mark.usefixtures("command")
def test_the_log_has_the_remedy_for_a_fallback_that_the_policy_cannot_avoid(
    assay: Assay, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "agent.toml"
    file.write_text(f"model = '{MODEL}'\nmax_length = 100\nmissing = -50")
    long = "wait " * 99
    episode = [*ANSWER, {"role": "user", "content": long}, *ANSWER]

    with RewardFunction(file) as reward:
        for _ in range(2):
            assert reward([QUESTION] * 2, [[{"role": "assistant", "content": long}], episode]) == [-50, -50]
    assert "1 fallback/long_environment, 1 fallback/too_long" in caplog.text
    assert caplog.text.count("the environment's text has caused that: raise max_length") == 1

    assert RewardFunction(assay.url, max_length=100, missing=-1)([long], ["4"]) == [-1]
    assert "no response fits after this prompt: raise max_length" in caplog.text
    with pytest.raises(MissingScoreError, match="too_long"):
        RewardFunction(assay.url, max_length=100)([QUESTION], [episode])
