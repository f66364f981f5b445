"""Tests rubrics and verdicts in the client, with the fake gateway and with the real `assay`."""

from __future__ import annotations

import datetime
import json
import math
import pickle
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from assay_reward import Client, MissingScoreError, RefusedError, Result, Verdict, serve, verl
from assay_reward.trl import RewardFunction
from fake import Gateway, failed, judged, refuse
from served import LANGUAGE_MODEL, Assay, assay_score

Connect = Callable[..., Any]

GROUP: dict[str, Any] = {"prompt": "2 + 2?", "responses": ["4", "5", "four"]}
RUBRIC: list[Any] = [{"name": "right", "text": "It is right.", "weight": 3}, {"text": "It is rude.", "weight": -1}]
PAIR = [{"type": "pair", "text": "It is better."}]
# the golden model gives digits a low mass
RATING = [{"name": "style", "text": "Its style.", "levels": ["bad", "good"]}]


@pytest.fixture(scope="module")
def judge(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Assay]:
    judge = Assay(tmp_path_factory.mktemp("judge") / "log", model=LANGUAGE_MODEL, judge="default").until_ready()
    yield judge
    judge.kill()


# === with the fake gateway ===


def test_the_argument_replaces_the_rubrics_of_rows(gateway: Gateway, connect: Connect) -> None:
    gateway.score = judged
    client = connect(gateway.url)
    rows = [{"text": "a", "rubric": "own"}, {"text": "b", "rubric": float("nan")}]
    list(client.score_many(rows))
    list(client.score_many(rows, rubric=RUBRIC))
    client.score(text="a", rubric=RUBRIC)
    sent = [item.get("rubric") for call in gateway.calls for item in call["items"]]
    assert sent == ["own", None, RUBRIC, RUBRIC, RUBRIC]


def test_a_gateway_cannot_ignore_the_argument(gateway: Gateway, connect: Connect) -> None:
    client = connect(gateway.url)
    calls: list[Callable[[], object]] = [
        lambda: client.score(text="a", rubric=RUBRIC),
        lambda: list(client.score_many([{"text": "a"}], rubric=RUBRIC)),
        lambda: client.tokenize(text="a", rubric=RUBRIC),
    ]
    for call in calls:
        with pytest.raises(RefusedError, match="it is no judge") as refused:
            call()
        assert (refused.value.code, refused.value.path) == ("unsupported", "rubric")
    assert len(gateway.headers) == len(calls)


def test_a_result_without_a_verdict_has_its_critiques(gateway: Gateway, connect: Connect) -> None:
    critiques = [{"criterion": "right", "opponent": 1, "text": "Hm."}]
    gateway.score = lambda text: failed("no_verdict") | {"critiques": critiques, "generated_tokens": 3}
    result = connect(gateway.url).score(text="a", rubric=RUBRIC)
    assert (result.status, result.value, result.generated_tokens) == ("no_verdict", None, 3)
    assert [(each.criterion, each.opponent, each.text) for each in result.critiques] == [("right", 1, "Hm.")]
    assert len(gateway.calls) == 1


def test_a_low_mass_is_not_retried(gateway: Gateway, connect: Connect) -> None:
    gateway.score = lambda text: judged(text) | failed("low_mass")
    result = connect(gateway.url).score(text="a", rubric=RUBRIC)
    assert (result.status, result.value, len(result.criteria)) == ("low_mass", None, 2)
    assert len(gateway.calls) == 1


def test_a_retry_has_the_whole_group_and_its_rubric(gateway: Gateway, connect: Connect) -> None:
    lost = iter([False, True])
    gateway.score = lambda text: failed("unavailable") if next(lost, False) else judged(text)
    gateway.faults.append(refuse(503))
    assert all(result.ok for result in connect(gateway.url).score(**GROUP, rubric=PAIR))
    assert [call["items"] for call in gateway.calls] == [[GROUP | {"rubric": PAIR}]] * 2


def test_a_result_prints_its_verdicts() -> None:
    criteria = (Verdict("right", 0.75, 0.9), Verdict("", 0.5, 0.00012, disagreement=0.25))
    result = Result("ok", 0.625, criteria=criteria)
    assert str(result).splitlines() == [
        "ok: 0.625",
        "  0. right: 0.750 (label mass 0.9)",
        "  1. 0.500 (label mass 0.00012, disagreement 0.250)",
    ]
    assert {pickle.loads(pickle.dumps(result))} == {result}
    assert str(Result("ok", 1.0)) == repr(Result("ok", 1.0))


# === with the real command ===


def test_verdicts_are_those_of_assay_score(judge: Assay, connect: Connect, tmp_path: Path) -> None:
    rows = [GROUP | {"rubric": rubric} for rubric in (RUBRIC, json.dumps(RUBRIC), "It is short.", PAIR, RATING, None)]
    lines = assay_score(tmp_path, rows, "--judge", "default", model=LANGUAGE_MODEL)
    answers = list(connect(judge.url).score_many(rows))

    assert [answer.results[0].status for answer in answers] == ["ok"] * 4 + ["low_mass", "invalid"]
    for answer, line in zip(answers[:5], lines, strict=False):
        assert [result.value for result in answer.results] == line["scores"]
        values = [[verdict.value for verdict in result.criteria] for result in answer.results]
        assert values == [[verdict["value"] for verdict in criteria] for criteria in line["criteria"]]


def test_a_result_has_typed_verdicts(judge: Assay, connect: Connect) -> None:
    client = connect(judge.url)
    result = client.score(prompt="2 + 2?", response="4", rubric=RUBRIC)
    right, rude = result.criteria
    assert (right.name, rude.name, right.disagreement) == ("right", "", None)
    assert right.probabilities == pytest.approx((right.value, 1 - right.value), abs=1e-6)
    assert right.logit is not None
    assert result.score == pytest.approx((3 * right.value - rude.value) / 3, abs=1e-6)

    low = client.score(prompt="2 + 2?", response="4", rubric=RATING)
    assert low.criteria[0].label_mass < 0.2
    with pytest.raises(MissingScoreError, match=r"low_mass.*style"):
        _ = low.score


def test_tokenize_returns_the_questions(judge: Assay, connect: Connect) -> None:
    [tokenized] = connect(judge.url).tokenize(prompt="2 + 2?", response="4", rubric=RUBRIC)
    first, second = tokenized.questions
    assert (first.text, first.ids) == (tokenized.text, tokenized.ids)
    assert "It is rude." in second.text
    assert len(second.label_ids) == 2


def test_a_reward_model_ignores_the_column_and_refuses_the_argument(assay: Assay, judge: Assay) -> None:
    rows = [GROUP | {"rubric": rubric} for rubric in (None, RUBRIC, {"other": 1}, datetime.date.min)]
    with Client(assay.url) as client, Client(judge.url) as judge_client:
        assert len({tuple(scored.scores) for scored in client.score_many(rows)}) == 1
        with pytest.raises(RefusedError, match="no judge"):
            client.score(**GROUP, rubric=RUBRIC)

        statuses = [scored.results[0].status for scored in judge_client.score_many(rows)]
        assert statuses == ["invalid", "ok", "invalid", "invalid"]


def test_only_a_judge_reads_a_rubric_under_another_name(assay: Assay, judge: Assay, connect: Connect) -> None:
    rows = [GROUP | {"rubrics": RUBRIC}, GROUP | {"Rubric": RUBRIC, "rubric": math.nan}]
    expected = [result.score for result in connect(assay.url).score(**GROUP)]
    assert [scored.scores for scored in connect(assay.url).score_many(rows)] == [expected] * 2

    client = connect(judge.url)
    rows += [GROUP | {"info": json.dumps({"criteria": [each["text"] for each in RUBRIC], "points": [3, -1]})}]
    expected = [result.score for result in client.score(**GROUP, rubric=RUBRIC)]
    assert [scored.scores for scored in client.score_many(rows)] == [expected] * 3
    assert all(scored.scores for scored in client.score_many(rows, rubric=RUBRIC))
    assert all(scored.scores for scored in client.score_many([GROUP | {"rubric": RUBRIC, "rubrics": "other"}]))


@pytest.mark.parametrize("number", [math.nan, math.inf, -math.inf])
def test_the_numbers_of_a_rubric_are_finite(judge: Assay, connect: Connect, number: float) -> None:
    client = connect(judge.url)
    rubrics: dict[str, Any] = {
        "rubric[1].weight": ["a", {"text": "x", "weight": number}],
        "rubric[0].points": [{"text": "x", "points": number}],
        "rubric[0].levels[1].value": [{"text": "x", "levels": ["a", {"text": "b", "value": number}]}],
        "rubric": json.dumps([{"text": "x", "weight": number}]),
    }
    for path, rubric in rubrics.items():
        [scored] = client.score_many([GROUP | {"rubric": rubric}])
        results = [*scored.results, *client.score(**GROUP, rubric=rubric), *client.tokenize(**GROUP, rubric=rubric)]
        assert {result.status for result in results} == {"invalid"}
        assert all(result.problem.path.startswith(path) for result in results)


def test_nan_of_numpy_is_no_weight_but_may_be_an_absent_name(judge: Assay) -> None:
    nan = pytest.importorskip("numpy").float32("nan")
    with Client(judge.url) as client:
        assert client.score(prompt="a", response="b", rubric=[{"text": "x", "weight": nan}]).status == "invalid"
        assert client.score(prompt="a", response="b", rubric=[{"text": "x", "weight": None, "name": nan}]).criteria


def test_a_broken_setup_is_never_a_reward(judge: Assay) -> None:
    function = RewardFunction(judge.url, missing=0.0)
    mistakes: list[dict[str, Any]] = [
        {},
        {"checks": [["x"]] * 4},
        {"rubric": [[{"text": "x", "wieght": 2}]] * 4},
        {"rubric": [[{"text": "x", "labels": ["several tokens here", "No"]}]] * 4},
    ]
    for columns in mistakes:
        with pytest.raises(MissingScoreError, match="does not cover"):
            function(["Hi"] * 4, list("abcd"), **columns)

    assert function(["2 + 2?"], ["4"], rubric=[RATING]) == [0.0]
    named = RewardFunction(judge.url, rubric_column="rubrics")
    assert named(["2 + 2?"], ["4"], rubrics=[RUBRIC]) == function(["2 + 2?"], ["4"], rubric=[RUBRIC])


@pytest.mark.usefixtures("command")
def test_serve_starts_judges_under_their_names(tmp_path: Path) -> None:
    file = tmp_path / "short.toml"
    file.write_text('extends = "default"\ncriteria = [{ text = "It is short." }]\n')
    with serve(LANGUAGE_MODEL, judge={"short": file, "better": "pairwise"}, threads=1, progress=False) as client:
        expected = [result.score for result in client.score(**GROUP, rubric="It is short.")]
        assert RewardFunction(client.url, model="short")([GROUP["prompt"]] * 3, GROUP["responses"]) == expected

        expected = [result.score for result in Client(client.url, model="better").score(**GROUP)]
        better = RewardFunction(client.url, model="better", missing=0)
        assert better([GROUP["prompt"]] * 3, GROUP["responses"]) == expected
        with pytest.raises(ValueError, match="one response alone"):
            better(["a"], ["b"])


def test_each_rollout_is_judged_by_its_own_rubric(judge: Assay) -> None:
    rubrics: list[Any] = [RUBRIC, PAIR, RATING]
    with Client(judge.url) as client:
        groups = [client.score(prompt="2 + 2?", responses=["4", "5"], rubric=rubric) for rubric in rubrics]

    function = RewardFunction(judge.url, missing="none")
    rewards = function(["2 + 2?"] * 6, ["4"] * 3 + ["5"] * 3, rubric=rubrics * 2)
    assert rewards == [group[index].value for index in range(2) for group in groups]
    assert [reward is None for reward in rewards] == [False, False, True] * 2


def test_an_unscored_response_gets_the_lowest_reward_on_request(judge: Assay, assay: Assay) -> None:
    rubric = [*RATING, {"text": "It is rude.", "weight": -2}]
    with pytest.raises(MissingScoreError, match=r"low_mass.*the response: '4'; missing=NUMBER"):
        RewardFunction(judge.url, rubric=rubric)(["2 + 2?"], ["4"])
    assert RewardFunction(judge.url, rubric=rubric, missing="lowest")(["2 + 2?"], ["4"]) == [-2]

    function = RewardFunction(assay.url, max_length=64, missing="lowest")
    long = "x y " * 100
    rewards: list[Any] = function(["b"] * 64 + ["a"] * 3, [long] * 65 + ["4", "5"])
    assert set(rewards[:65]) == {min(rewards[65:])}
    with pytest.raises(MissingScoreError, match="missing=NUMBER"):
        function(["a"], [long])


@pytest.mark.usefixtures("command")
def test_columns_fill_the_placeholders_of_a_judge_and_of_a_rubric(tmp_path: Path) -> None:
    file = tmp_path / "judge.toml"
    file.write_text('extends = "default"\ncriteria = ["It is {{ ground_truth }}."]')
    with serve(LANGUAGE_MODEL, judge=file, threads=1, progress=False) as client:
        expected = [client.score(prompt="a", response="4", rubric=f"It is {truth}.").score for truth in (4, 5)]
        rows: list[dict[str, Any]] = [{"prompt": "a", "response": "4", "ground_truth": truth} for truth in (4, 5)]
        assert [client.score(**row).score for row in rows] == expected
        assert [scored.scores[0] for scored in client.score_many(rows)] == expected
        assert verl.compute_score_sync("", "4", 5, {"question": "a"}, url=client.url) == expected[1]

        function = RewardFunction(client.url, missing="lowest")
        assert function(["a"] * 2, ["4"] * 2, ground_truth=[4, 5]) == expected
        assert function(["a"] * 2, ["4"] * 2, rubric=["It is {{gold}}."] * 2, gold=[4, 5]) == expected
        with pytest.raises(MissingScoreError, match="nothing fills"):
            function(["a"], ["4"])


def test_a_notebook_shows_results_as_a_table(judge: Assay, connect: Connect) -> None:
    results = connect(judge.url).score(**GROUP, rubric=[{"name": "<b>", "text": "It is right."}])
    table = results._repr_html_()
    assert table.count("<tr>") == 4
    assert "<th>score</th><th>criterion &lt;b&gt;</th>" in table
    assert f"<td>{results[2].score:.4g}</td>" in results[2]._repr_html_()


def test_addresses_of_different_models_are_no_sum(judge: Assay, assay: Assay, caplog: pytest.LogCaptureFixture) -> None:
    RewardFunction([judge.url, judge.url]).close()
    assert "failover" not in caplog.text
    RewardFunction([judge.url, assay.url]).close()
    assert "failover, not a sum" in caplog.text
