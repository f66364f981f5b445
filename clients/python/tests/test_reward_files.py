"""Tests reward files in `serve` and in the trainers' functions, with the real `assay`."""

from __future__ import annotations

import inspect
from pathlib import Path
from typing import Any, Literal, get_args, get_origin

import httpx2
import pytest

from assay_reward import Client, FingerprintError, RefusedError, ServerError, serve
from assay_reward.options import OPTION_TYPES
from assay_reward.results import Fingerprints
from assay_reward.trl import RewardFunction
from fake import Gateway
from served import LANGUAGE_MODEL, MODEL, Assay

pytestmark = pytest.mark.usefixtures("command")

ROW: dict[str, Any] = {"prompt": "What is 12 - 4? " * 9, "response": "It is 8."}


def test_the_client_has_the_options_and_values_of_the_gateway(assay: Assay) -> None:
    schemas = httpx2.get(f"{assay.url}/openapi.json", trust_env=False).json()["components"]["schemas"]
    declared = schemas["RowsRequest"]["properties"]["options"]["properties"]

    # positions are a column of a row, and only the status page shows the texts of tokens
    in_body = set(OPTION_TYPES) - {"is_evaluation"}  # it is sent as a header
    assert in_body == set(declared) - {"step_positions", "token_texts"}
    assert set(OPTION_TYPES) <= set(inspect.signature(Client).parameters)
    for name, kind in OPTION_TYPES.items():
        if get_origin(kind) is Literal:
            assert set(get_args(kind)) == set(declared[name]["anyOf"][0]["enum"]), name


def test_serve_takes_a_reward_file_whose_options_stay(tmp_path: Path, assay: Assay) -> None:
    file = tmp_path / "short.toml"
    file.write_text(f'model = "{MODEL}"\ntruncation = "left"\nmax_length = 24\n')

    with serve(file) as client, Client(assay.url, truncation="left", max_length=24) as plain:
        assert client.score(**ROW).score == plain.score(**ROW).score
        with pytest.raises(RefusedError, match="truncation: the reward short sets it to left"):
            client.score(**ROW, truncation="none")

    file.write_text(f'model = "{MODEL}"\ntruncate = "left"\n')
    with pytest.raises(ServerError, match=r"short\.toml:2: truncate: unknown field"):
        serve(file)


@pytest.mark.parametrize("missing", [-50, 0, "lowest"])
@pytest.mark.parametrize("response", ["", "<answer></answer>"])
def test_an_empty_answer_has_the_fallback_as_its_score(assay: Assay, missing: Any, response: str) -> None:
    with Client(assay.url, missing=missing) as client:
        answer, empty = client.score(prompt="12 - 4?", responses=["8", response])
    assert empty.score == empty.substitute == (answer.score if missing == "lowest" else missing)


def test_an_integer_is_a_fallback_reward_too(assay: Assay) -> None:
    responses = ["<answer></answer>", ""]
    assert RewardFunction(assay.url, missing=-50)(prompts=["p", "p"], completions=responses) == [-50, -50]

    body = {"items": [{"prompt": "p", "responses": responses}], "options": {"missing": 0}}
    with httpx2.Client(base_url=assay.url, headers={"x-assay-timeout": "60"}, trust_env=False) as http:
        answer = http.post("/assay/v1/score", json=body).json()
    assert [result["score"] for result in answer["items"][0]["results"]] == [0, 0]


def test_a_run_counts_an_empty_answer_as_a_fallback(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    file = tmp_path / "quality.toml"
    file.write_text(f'model = "{MODEL}"\nmissing = -50\n')
    with RewardFunction(str(file)) as reward:
        assert reward(["12 - 4?"] * 2, ["8", ""])[1] == -50
    assert "of 2 responses so far: 1 fallback/no_answer" in caplog.text


def test_an_edited_judge_of_a_reward_gets_a_new_server(tmp_path: Path) -> None:
    def serve_with_weight(weight: int) -> Client:
        criteria = f'[{{ text = "It is right.", weight = {weight} }}]'
        (tmp_path / "judge.toml").write_text(f'extends="default"\nmin_mass=0\nformula="sum"\ncriteria={criteria}')
        return serve(tmp_path / "right.toml")

    (tmp_path / "right.toml").write_text(f'model = "{LANGUAGE_MODEL}"\njudge = "judge.toml"\n')
    with serve_with_weight(1) as first, serve_with_weight(2) as second:
        doubled = 2 * first.score(prompt="2?", response="2").score
        assert second.score(prompt="2?", response="2").score == pytest.approx(doubled)


def test_a_run_notices_an_edited_reward_file(tmp_path: Path) -> None:
    results = []
    for side in ("left", "right"):
        (tmp_path / "short.toml").write_text(f'model = "{MODEL}"\ntruncation = "{side}"\n')
        with serve(tmp_path / "short.toml") as client:
            results.append(client.score(**ROW))

    Fingerprints(mixed=True).check(results)
    with pytest.raises(FingerprintError, match="truncation is right instead of left"):
        Fingerprints().check(results)


def test_a_result_names_the_served_reader(assay: Assay) -> None:
    with Client(assay.url) as client:
        assert client.score(**ROW).reader_version == int(client.models()[0]["reward"]["inputs"]["reader"])


def test_a_run_warns_once_of_another_reader(gateway: Gateway, caplog: pytest.LogCaptureFixture) -> None:
    released, upgraded = {"reader_version": 6}, {"reader_version": 7}
    with RewardFunction(gateway.url) as reward:
        # old and new gateways answer in turn during a rolling upgrade
        for identity, warnings in [(released, 0), (released, 0), (upgraded, 1), (released, 1), (upgraded, 1)]:
            gateway.identity = identity
            reward(["2 + 2?"], ["4"])
            assert caplog.text.count("the reader's version has changed") == warnings
    assert "from 6 to 7" in caplog.text


@pytest.mark.parametrize("missing", [-50, "lowest"])
def test_an_empty_answer_gets_its_score_after_a_restart_without_missing(tmp_path: Path, missing: int | str) -> None:
    file = tmp_path / "quality.toml"
    plain = f'model = "{MODEL}"\nmax_length = 100\n'
    file.write_text(f"{plain}missing = {missing!r}")
    assay = Assay(tmp_path / "log", model=file)
    reward = RewardFunction(assay.url, mixed_fingerprints=True)
    batch: dict[str, Any] = {"prompts": ["p"] * 3, "completions": ["8", "", "a " * 200]}
    try:
        _, empty, too_long = reward(**batch)
        assert empty == too_long
        assay.kill()
        file.write_text(plain)
        assay = Assay(tmp_path / "log", port=assay.port, model=file)
        with Client(assay.url) as client:
            scores = [result.score for result in client.score(prompt="p", responses=["8", ""])]
        assert reward(**batch) == reward(**batch) == [*scores, min(scores) if missing == "lowest" else missing]
    finally:
        assay.kill()
