"""Tests rows as pandas, numpy and Arrow give them, and the client's options, with the real `assay`."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy
import pandas
import pyarrow
import pytest

from assay_reward import AssayError, Client, RefusedError, reading_warnings
from assay_reward.options import CLIENT_SETTINGS, OPTION_TYPES, call_options
from fake import Gateway, scored
from served import Assay, assay_score

Connect = Callable[..., Any]
QUESTION = [{"role": "user", "content": "2 + 2?"}]
GROUP = {"prompt": QUESTION, "responses": ["4", "5"]}


def values(answers: Any) -> list[list[float | None]]:
    return [[result.value for result in answer.results] for answer in answers]


@pytest.mark.parametrize(
    "kind", [tuple, numpy.array, lambda it: numpy.array(it, dtype=object), pandas.Series, pandas.array, pyarrow.array]
)
def test_arrays_are_lists(assay: Assay, connect: Connect, kind: Any) -> None:
    client = connect(assay.url)
    expected = client.score(**GROUP, step_positions=[2, 3])
    found = client.score(prompt=numpy.array(QUESTION), responses=kind(["4", "5"]), step_positions=kind([2, 3]))
    assert [(result.score, result.steps) for result in found] == [(result.score, result.steps) for result in expected]
    assert client.score(input_ids=kind([2, 7])).score == client.score(input_ids=[2, 7]).score


def test_tables_have_the_scores_of_their_rows(assay: Assay, connect: Connect, tmp_path: Path) -> None:
    rows: list[dict[str, Any]] = [GROUP, {"text": "a"}, {"prompt": QUESTION, "responses": ["4", None]}]
    rows += [{"input_ids": [2, 7]}, {"prompt": QUESTION, "response": "4"}]
    expected = [line["scores"] for line in assay_score(tmp_path, rows)]
    pandas.DataFrame(rows).to_parquet(tmp_path / "rows.parquet")

    client = connect(assay.url)
    for frame in (pandas.DataFrame(rows), pandas.read_parquet(tmp_path / "rows.parquet")):
        tables = [frame, frame.convert_dtypes(), frame.to_dict("records"), frame.itertuples()]
        tables += [(row for _, row in frame.iterrows()), pyarrow.Table.from_pandas(frame)]
        for table in tables:
            assert values(client.score_many(table)) == expected, type(table)


@pytest.mark.parametrize("missing", [None, math.nan, numpy.float32("nan"), pandas.NA])
def test_a_missing_response_fails_alone(assay: Assay, missing: Any) -> None:
    with Client(assay.url) as client:
        assert [result.ok for result in client.score(prompt="a", responses=["4", missing])] == [True, False]
        row: dict[str, Any] = {"prompt": "a", "response": "4", "responses": missing, "tools": missing}
        assert client.score(**row).ok


@pytest.mark.parametrize("wrong", [None, math.nan, "text", 7, QUESTION, {}, {"text": b"a"}, {"input_ids": b"ab"}])
def test_a_row_that_is_not_one_is_invalid_and_loses_no_other(assay: Assay, connect: Connect, wrong: Any) -> None:
    rows = [{"text": "a"}, wrong, {"text": "b"}]
    for source in (rows, iter(rows)):
        answers = list(connect(assay.url).score_many(source))
        assert [answer.results[0].status for answer in answers] == ["ok", "invalid", "ok"]


def test_the_columns_of_logged_rollouts_are_sent(gateway: Gateway, connect: Connect) -> None:
    logged = {"prompt": QUESTION, "completion": "4"}
    dumped = {"input": "user\n2 + 2?\nassistant\n", "output": "4", "score": 1.0, "step": 3}
    answered = {"prompt": "a", "response": "b"}
    rows = [logged | {"advantage": 1}, dumped | {"gts": "4"}, answered | dumped | {"completion": object()}]
    list(connect(gateway.url).score_many(rows))
    # the gateway names a leftover `input` as unread
    assert gateway.calls[0]["items"] == [logged, dumped, answered | {"input": dumped["input"], "output": "4"}]


def test_rows_of_other_formats_have_the_scores_of_a_file(assay: Assay, tmp_path: Path) -> None:
    rows: list[dict[str, Any]] = [
        {"conversations": [{"from": "human", "value": "a"}, {"from": "gpt", "value": "b"}]},
        {"instruction": "a", "input": "b", "output": "c"},
        {"query": "c", "response": "d", "history": [["a", "b"]]},
        {"query": "a", "document": "b"},
        {"query": "a", "documents": ["b", "c"]},
        {"Prompt": "a", "Response": "b", "images": ["a.png"]},
    ]
    with Client(assay.url) as client:
        found = [scored.scores for scored in client.score_many(rows)]
        assert [[client.score(**row).score] for row in rows[:4]] == found[:4]
    assert found == [line["scores"] for line in assay_score(tmp_path, rows)]


@pytest.mark.parametrize(
    "row",
    [GROUP, GROUP | {"responses": ["4"]}, {"messages": QUESTION}, {"input_ids": numpy.arange(3)}, {"text": "a"}, {}],
)
def test_one_row_is_not_taken_for_many(gateway: Gateway, connect: Connect, row: dict[str, Any]) -> None:
    with pytest.raises(TypeError, match="pass a list of rows"):
        list(connect(gateway.url).score_many(row))


@pytest.mark.parametrize(
    "row", [GROUP, {"prompt": "a", "response": "b"}, {"messages": QUESTION}, {"input_ids": [1, 2]}]
)
def test_a_batch_of_columns_is_read_as_its_rows(gateway: Gateway, connect: Connect, row: dict[str, Any]) -> None:
    client = connect(gateway.url)
    lists = {name: [value] * 3 for name, value in row.items()} | {"id": [0, 1, 2]}
    arrays = {name: numpy.array(column) for name, column in lists.items()}
    like_ray = SimpleNamespace(iter_rows=lambda: (row | {"id": index} for index in range(3)))
    [expected] = client.score_many([row])
    for batch in (lists, arrays, like_ray):
        found = [(each.row["id"], each.scores) for each in client.score_many(batch)]
        assert found == list(enumerate([expected.scores] * 3))
    assert list(client.score_many({name: [] for name in row})) == []


def test_a_result_has_the_id_of_its_request(assay: Assay, gateway: Gateway, connect: Connect) -> None:
    assert connect(gateway.url).score(text="a").request_id == gateway.headers[0]["x-request-id"]
    client = connect(assay.url)
    first, second = client.score(**GROUP)
    assert first.request_id == second.request_id != client.score(text="a").request_id


def test_tokenize_returns_what_is_scored(assay: Assay, connect: Connect) -> None:
    client = connect(assay.url)
    for text, result in zip(client.tokenize(**GROUP), client.score(**GROUP), strict=True):
        assert "2 + 2?" in text.text
        assert client.score(input_ids=text.ids).score == result.score
    [long] = connect(assay.url, max_length=4).tokenize(prompt="a", response="b")
    assert (long.status, long.problem.code) == ("too_long", "too_long")


def test_a_generation_can_be_required(assay: Assay, connect: Connect) -> None:
    assert connect(assay.url, min_generation=1).score(text="a").generation == 1
    assert connect(assay.url, generation=1).score(text="a").generation == 1
    for option in ("generation", "min_generation"):
        with pytest.raises(AssayError):
            _ = connect(assay.url, timeout=1, **{option: 9}).score(text="a").score


def test_an_address_with_a_path_works_or_says_what_to_do(assay: Assay, connect: Connect) -> None:
    assert connect(f"{assay.url}/assay/v1/score").score(text="a").ok
    with pytest.raises(RefusedError, match=f"leave out the path, as in {assay.url}$"):
        connect(f"{assay.url}/v1").score(text="a")


@pytest.mark.parametrize("option", [{"truncation": True}, {"system_message": "merge"}, {"reasoning": False}])
def test_a_wrong_choice_names_the_right_ones(option: dict[str, Any]) -> None:
    with pytest.raises(ValueError, match=f"{next(iter(option))} is .*, but must be one of '"):
        Client("unused", **option)


def test_options_of_a_call_replace_those_of_the_client_once(gateway: Gateway, connect: Connect) -> None:
    client = connect(gateway.url, policy_format="gemma", truncation="left")
    options = {"policy_format": "literal", "guesses": "refuse", "rubric_lines": "text", "reasoning": "drop"}
    client.score(**GROUP, **options)
    list(client.score_many([GROUP], **options))
    client.score(**GROUP, policy_format=None)
    own = {"policy_format": "gemma", "truncation": "left"}
    assert gateway.calls == [{"items": [GROUP], "options": each} for each in (own | options, own | options, own)]

    with pytest.raises(ValueError, match="guesses is 'never', but must be one of"):
        client.score(**GROUP, guesses="never")
    with pytest.raises(TypeError, match="policy is not an option"):
        list(client.score_many([GROUP], policy="chatml"))


def test_each_argument_of_the_client_is_an_option_of_a_call_or_names_its_place(
    gateway: Gateway, connect: Connect
) -> None:
    assert {*OPTION_TYPES, *CLIENT_SETTINGS} == set(inspect.signature(Client).parameters)
    client = connect(gateway.url, max_length=9, normalize=True)
    options = {
        "model": "b",
        "max_length": 8,
        "normalize": False,
        "step_token": "x",
        "min_generation": 1,
        "generation": 2,
    }
    client.score(**GROUP, **options)
    list(client.score_many([GROUP], **options))
    assert gateway.calls == [{"items": [GROUP], "options": options}] * 2

    with pytest.raises(TypeError, match="timeout is not an option of a call: pass it to Client"):
        client.score(**GROUP, timeout=3)
    for name, value in [("reasoning", "Drop"), ("reasoning", "dorp"), ("reasoning", False), ("generation", "4")]:
        with pytest.raises(ValueError, match=f"{name} is {value!r}, but must be"):
            client.score(**GROUP, **{name: value})


def test_a_placeholder_with_the_name_of_an_option_stays_a_column(gateway: Gateway, connect: Connect) -> None:
    gateway.models.append(gateway.models[0] | {"name": "brief", "judge": "brief", "columns": ["max_length"]})
    client = connect(gateway.url, model="fake")
    client.score(**GROUP, max_length=8)
    client.score(**GROUP, max_length=8, model="brief")
    assert [call["options"].get("max_length") for call in gateway.calls] == [8, None]
    assert [call["items"][0].get("metadata") for call in gateway.calls] == [None, {"max_length": 8}]


def test_columns_of_a_trainer_do_not_select_the_model() -> None:
    assert call_options({"model": "policy", "max_length": 3, "missing": 0, "unread": "warn"}) == {"unread": "warn"}


def test_reasoning_is_an_option_or_a_column(assay: Assay, connect: Connect) -> None:
    client = connect(assay.url)
    row = {"prompt": "12 - 4?", "response": "<think>hm</think>8"}
    assert client.score(**row, reasoning="drop").score == client.score(prompt="12 - 4?", response="8").score
    assert client.tokenize(**row, reasoning="drop")[0].ids == client.tokenize(prompt="12 - 4?", response="8")[0].ids
    assert client.score(**row, reasoning="Let me see.").unread == ("reasoning",)


def test_each_kind_of_guess_is_one_warning(gateway: Gateway, caplog: pytest.LogCaptureFixture) -> None:
    remedies = {"end_token": "policy_format", "control_token": "strict_special_tokens", "rubric_levels": "rubric_lines"}
    gateway.score = lambda text: scored(text) | {"guesses": list(remedies)}
    reading_warnings._warn_of_guess.cache_clear()
    with Client(gateway.url) as client:
        assert [client.score(text="a").guesses for _ in range(2)] == [tuple(remedies)] * 2
    for message, (guess, remedy) in zip(caplog.messages, remedies.items(), strict=True):
        assert f"({guess})" in message
        assert remedy in message


def test_a_problem_names_the_argument_that_solves_it(assay: Assay, connect: Connect) -> None:
    client = connect(assay.url)
    assert "name it responses" in str(client.score(prompt="a", response=["8", "9"]).problem)
    assert "truncat" in str(client.score(prompt="a", response="b", max_length=4).problem)
    assert client.score(prompt="a", response="b", max_length=4, truncation="left").status == "truncated"


@pytest.mark.parametrize("progress", [True, False])
def test_progress_can_be_a_switch(
    gateway: Gateway, connect: Connect, capsys: pytest.CaptureFixture[str], progress: bool
) -> None:
    list(connect(gateway.url).score_many([GROUP] * 100, progress=progress))
    assert ("200 conversations, 0 without a score" in capsys.readouterr().err) == progress
