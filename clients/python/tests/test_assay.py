"""Tests against `assay up`: scores must have the same bits as those of `assay score`, also after failures."""

from __future__ import annotations

import json
import os
import pty
import random
import subprocess
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from assay_reward import Client, RefusedError
from served import ROOT, Assay, assay_score, binary

Connect = Callable[..., Any]


def rows(count: int) -> list[dict[str, Any]]:
    """Returns rows of all kinds, valid and invalid."""
    chance = random.Random(count)
    card = [json.loads(line) for line in (ROOT / "docs/model-card.jsonl").read_text().splitlines()]
    made: list[dict[str, Any]] = []
    for number in range(count):
        words = " ".join(chance.choices(["one", "zwei", "三", "four", "🦀"], k=chance.randrange(1, 30)))
        question = [{"role": "system" if number % 11 == 5 else "user", "content": words}]
        made += [
            {"messages": [*question, {"role": "assistant", "content": words[::-1]}]},
            {"prompt": question, "responses": [words, str(number), "" if number % 7 == 3 else "no"]},
            {"prompt": words, "responses": [str(number)]},
            {"prompt": question, "chosen": words, "rejected": "" if number % 7 == 5 else str(number)},
            {"text": f"<bos>{words}"},
            {"input_ids": [2, *chance.choices(range(10, 700), k=12), 10**6 if number % 13 == 4 else 7]},
            {"messages": question},
        ]
    return card + made


def agree(answers: list[Any], expected: list[dict[str, Any]]) -> None:
    for answer, line in zip(answers, expected, strict=True):
        found = {name: [getattr(result, name) for result in answer.results] for name in ("value", "tokens", "status")}
        assert found == {"value": line["scores"], "tokens": line["tokens"], "status": line["status"]}, answer.row


def test_scores_match_assay_score(assay: Assay, connect: Connect, tmp_path: Path) -> None:
    given = rows(100)
    told: list[Any] = []
    answers = list(connect(assay.url).score_many(given, progress=told.append))
    agree(answers, assay_score(tmp_path, given))
    assert 0 < told[-1].failed < told[-1].conversations / 2
    single = next(row for row in given if "responses" not in row)
    assert connect(assay.url).score(**single).score == answers[given.index(single)].results[0].score


def test_the_first_score_of_a_pair_is_that_of_chosen(assay: Assay, connect: Connect) -> None:
    client = connect(assay.url)
    question, answers = "What is 2 + 2?", {"rejected": "5", "chosen": "4"}
    turns = {
        name: [{"role": "user", "content": question}, {"role": "assistant", "content": answer}]
        for name, answer in answers.items()
    }
    expected = [client.score(messages=turns[name]).score for name in ("chosen", "rejected")]
    assert expected[0] != expected[1]
    pairs: list[dict[str, Any]] = [{"prompt": question, **answers}, turns]
    assert [[result.score for result in client.score(**pair)] for pair in pairs] == [expected, expected]
    assert [scored.scores for scored in client.score_many(pairs)] == [expected, expected]


def test_a_result_counts_the_tokens_of_the_prefix_cache(assay: Assay) -> None:
    input_ids = [10 + 7 * position % 300 for position in range(80)]
    with Client(assay.url) as client:
        results = [client.score(input_ids=input_ids[:tokens]) for tokens in (70, 80)]
    assert [(result.computed_tokens, result.reused_tokens) for result in results] == [(70, 0), (16, 64)]


def test_scores_are_read_at_positions(assay: Assay, connect: Connect, tmp_path: Path) -> None:
    client, ids = connect(assay.url), [2, 106, 20, 30, 40, 107]
    result = client.score(input_ids=ids, step_positions=[3, 6])
    assert result.steps == (client.score(input_ids=ids[:3]).score, result.score)
    row = {"prompt": "What is 2 + 2?", "responses": ["4", "5"], "step_positions": [4]}
    [scored] = client.score_many([row])
    [line] = assay_score(tmp_path, [row])
    assert [list(each.steps) for each in scored.results] == line["steps"]
    beyond = client.score(input_ids=ids, step_positions=[7])
    assert not beyond.ok
    assert "cannot read a score after 7 tokens" in str(beyond.problem)


def test_client_options_match_the_flags_of_assay_score(assay: Assay, connect: Connect, tmp_path: Path) -> None:
    given = rows(20)
    for truncation in ("none", "left", "right"):
        client = connect(assay.url, max_length=16, truncation=truncation, strict_special_tokens=True)
        flags = ["--max-length", "16", "--strict-special-tokens"]
        flags += ["--truncate", truncation] if truncation != "none" else []
        agree(list(client.score_many(given)), assay_score(tmp_path, given, *flags))


def test_an_unknown_model_is_refused_with_status_code_and_request_id(assay: Assay, connect: Connect) -> None:
    with pytest.raises(RefusedError, match="nosuch") as refused:
        connect(assay.url, model="nosuch").score(text="a")
    assert (refused.value.status, refused.value.code) == (404, "unknown_model")
    assert len(refused.value.request_id) == 32
    [model] = connect(assay.url).models()
    assert connect(assay.url, model=model["name"]).score(text="a").fingerprint == model["fingerprint"]


def test_score_many_survives_a_gateway_restart(connect: Connect, tmp_path: Path) -> None:
    given = rows(300)
    first = Assay(tmp_path / "first").until_ready()
    client = connect(first.url, timeout=120)
    again: list[Assay] = []

    def restart() -> None:
        first.kill()
        again.append(Assay(tmp_path / "second", first.port))

    answers = []
    for answer in client.score_many(given, calls=4):
        answers.append(answer)
        if answer.index == 100:
            threading.Thread(target=restart).start()
    again[0].kill()
    agree(answers, assay_score(tmp_path, given))


def test_score_many_fails_over_when_a_gateway_is_killed(assay: Assay, connect: Connect, tmp_path: Path) -> None:
    given = rows(100)
    other = Assay(tmp_path / "log").until_ready()
    client = connect(other.url, assay.url)
    answers = []
    for answer in client.score_many(given, calls=4):
        answers.append(answer)
        if answer.index == 50:
            other.kill()
    agree(answers, assay_score(tmp_path, given))


def test_bodies_over_the_request_limit_are_split(assay: Assay) -> None:
    """The default limit of a request is 8 MiB."""
    with Client(assay.url, max_length=8, truncation="left") as client:
        long = [{"input_ids": [7] * 1_500_000}] * 4 + [{"input_ids": [7] * 4_500_000}]
        status = [scored.results[0].status for scored in client.score_many(long, calls=1)]
        assert status == ["truncated"] * 4 + ["invalid"]


def test_rows_on_a_terminal_cannot_control_it(assay: Assay) -> None:
    text = "a\x1b[2J\x9b\u202e"
    row = json.dumps({"id": text, "messages": [{"role": text, "content": "b"}]}, ensure_ascii=False)
    screen, terminal = pty.openpty()
    command = [str(binary()), "score", "--endpoint", assay.url]
    call = subprocess.run(command, input=row.encode(), stdout=terminal, stderr=subprocess.PIPE, check=False)
    assert call.returncode == 1, call.stderr

    line = os.read(screen, 4096).decode().strip()
    os.close(screen)
    os.close(terminal)
    assert line.isprintable()
    assert call.stderr.decode().strip().isprintable()
    assert json.loads(line)["id"] == text
