"""Tests the numbers, the logs and the warnings of a reward with parts and a check, with the real `assay`."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx2
import pytest

from assay_reward import Client, MissingScoreError, UnavailableError, serve, verl
from assay_reward.reward_warnings import RewardWarnings
from assay_reward.trl import AsyncRewardFunction, RewardFunction
from served import MODEL, Assay

pytestmark = pytest.mark.usefixtures("command")

REWARD = f"""
missing = -9
max_length = 100
[parts.model]
model = "{MODEL}"
weight = 0
[parts.bonus]
column = "bonus"
[checks.right]
column = "right"
"""


@pytest.fixture
def client(tmp_path: Path) -> Iterator[Client]:
    (tmp_path / "mix.toml").write_text(REWARD)
    with serve(tmp_path / "mix.toml") as client:
        yield client


def length(completions: list[str], **_: Any) -> list[int]:
    return [len(completion) for completion in completions]


def broken(**_: Any) -> list[float]:
    return []


def test_each_response_keeps_its_number_and_the_parts_are_logged(client: Client) -> None:
    batch: dict[str, Any] = {"prompts": ["p", "q", "p"], "completions": ["a", "bb", "ccc"]}
    logs: dict[str, list[float]] = defaultdict(list)
    reward = RewardFunction(client.url, name="r", numbers={"bonus": length, "right": broken})
    assert reward(**batch, log_metric=lambda name, value: logs[name].append(value)) == [1, 2, 3]
    assert asyncio.run(AsyncRewardFunction(client.url, numbers={"bonus": length})(**batch)) == [1, 2, 3]

    row: dict[str, Any] = {"prompt": "p", "response": "a", "bonus": True}
    parts = client.score(**row).part_scores
    assert (logs["r/parts/bonus"], logs["r/parts/model"][0], parts["bonus"]) == ([1, 2, 3], parts["model"], 1)
    too_long = verl.compute_score("data", "a " * 200, "", {"question": "p", "bonus": 4}, url=client.url)
    assert asyncio.run(too_long) == {"score": -9, "part_bonus": 4, "part_model": -9}

    with pytest.raises(MissingScoreError, match="the part bonus has no score"):
        RewardFunction(client.url, numbers={"bonus": broken})(**batch)
    with pytest.raises(ValueError, match="the reward reads no column 'rihgt'"):
        RewardFunction(client.url, numbers={"rihgt": length})(**batch)


def test_a_hack_is_logged_once(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    reward = RewardFunction(client.url)

    def train(step: int) -> None:
        """Sends four groups. After ten steps, fewer answers are right, and wrong ones earn more."""
        right = [True, True, step < 10, False] * 4
        bonus = [1 if is_right else 2 * (step >= 10) for is_right in right]
        reward(sorted("pqrs" * 4), ["a"] * 16, bonus=bonus, right=right)

    step = 0
    while "may be hacked" not in caplog.text:
        train(step)
        time.sleep(0.02)
        step += 1
        assert step < 300

    train(step)
    assert step > 10
    assert caplog.text.count('the reward mix may be hacked, because responses that do well in the check "right"') == 1


def test_an_evaluation_is_no_part_of_the_run(client: Client) -> None:
    class Trainer:
        model = SimpleNamespace(training=False)

        def log_metric(self, name: str, value: float) -> None:
            pass

    def counted_scores() -> int:
        usage = httpx2.get(f"{client.url}/api/status", trust_env=False).json()["usage"]
        return sum(row["run"]["spread"]["scores"] for row in usage if row["tenant"] == "judged" and row["run"])

    reward = RewardFunction(client.url, tenant="judged")
    batch: dict[str, Any] = {"prompts": ["p"] * 2, "completions": ["a", "b"], "bonus": [1, 2], "right": [0, 1]}
    for is_training in (False, True):
        Trainer.model.training = is_training
        assert reward(**batch, log_metric=Trainer().log_metric) == [1, 2]
    row: dict[str, Any] = {"prompt": "p", "response": "a", "bonus": 1}
    assert Client(client.url, tenant="judged").score(**row, is_evaluation=True).ok
    assert counted_scores() == 2


def of_hack(message: str) -> dict[str, str]:
    return {"kind": "hack", "subject": "mix", "message": message}


def test_a_hack_after_a_recovery_is_logged_again(caplog: pytest.LogCaptureFixture) -> None:
    warnings = RewardWarnings()
    for said in (["hacked: 1"], ["hacked: 2"], [], ["hacked: 3"]):
        warnings.update({"model": "mix", "warning_details": list(map(of_hack, said))})
        warnings.update({"model": "other"})
    assert caplog.messages == ["hacked: 1", "hacked: 3"]


def test_warnings_differ_by_their_subject_and_not_by_their_text(caplog: pytest.LogCaptureFixture) -> None:
    warnings = RewardWarnings()
    for subject, message in [("mix.a", "stale: a"), ("mix.a", "other words"), ("mix.b", "stale: b")]:
        warnings.update({"warning_details": [{"kind": "stale_calibration", "subject": subject, "message": message}]})
    assert caplog.messages == ["stale: a", "stale: b"]


def test_a_number_column_of_a_table_has_any_letter_case(client: Client) -> None:
    (scored,) = client.score_many([{"Prompt": "p", "Response": "r", "Bonus": "0,5"}])
    (result,) = scored.results
    assert result.score == 0.5


def test_a_result_has_the_digest_of_its_reward_and_of_the_options_of_its_call(client: Client) -> None:
    (served,) = (model["reward"]["digest"] for model in client.models() if model["name"] == "mix")
    row: dict[str, Any] = {"prompt": "p", "response": "r", "bonus": 1}
    assert client.score(**row).reward_digest == served
    assert client.score(**row, reasoning="drop").reward_digest not in ("", served)


def test_a_client_for_a_reward_file_points_to_serve(client: Client, tmp_path: Path) -> None:
    # the fixture has followed this advice
    for path in (str(tmp_path / "mix.toml"), "rewards/mix.toml"):
        with pytest.raises(ValueError, match=r"call assay_reward\.serve"):
            Client(path)


def test_a_group_without_numbers_gets_one_reward(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    logs: dict[str, list[float]] = defaultdict(list)
    reward = RewardFunction(client.url, name="r", numbers={"bonus": lambda given, **_: given})
    batch: dict[str, Any] = {"prompts": list("ppqq"), "completions": list("abcd"), "right": [None, 1, None, None]}

    rewards = reward(**batch, given=[None, None, 1, 2], log_metric=lambda name, value: logs[name].append(value))
    assert (rewards, logs["r/unverifiable"]) == ([0, 0, 1, 2], [1, 1, 0, 0])
    assert "of 4 responses so far: 2 unverifiable" in caplog.text
    assert reward(**batch, given=[None] * 4) == [0] * 4
    with pytest.raises(MissingScoreError, match="bonus is None for 1 of the 2 responses"):
        reward(**batch, given=[None, 0, 1, 2])


def test_a_notebook_shows_the_parts(client: Client) -> None:
    # mypy checks that a column may be an argument
    table = client.score(prompt="p", response="r", bonus=0.625)._repr_html_()
    assert "<th>part bonus</th>" in table
    assert table.count("<td>0.625</td>") == 2


def test_clients_send_the_column_that_a_restart_has_added(tmp_path: Path) -> None:
    file = tmp_path / "mix.toml"
    file.write_text(REWARD.partition("[parts.bonus]")[0].replace("weight = 0", "weight = 1"))
    assay = Assay(tmp_path / "log", model=file)
    row: dict[str, Any] = {"prompt": "p", "response": "r", "bonus": 3}
    batch: dict[str, Any] = {"prompts": ["p"], "completions": ["r"], "bonus": [3]}
    many, single = (Client(assay.url, reasoning="drop") for _ in range(2))
    function = RewardFunction(assay.url, mixed_fingerprints=True)
    async_function = AsyncRewardFunction(assay.url, mixed_fingerprints=True)

    def rewards() -> set[float | None]:
        extra_info = {"question": "p", "bonus": 3}
        of_verl: Any = asyncio.run(verl.compute_score("", "r", "", extra_info, url=assay.url, mixed_fingerprints=True))
        of_trl = function(**batch) + asyncio.run(async_function(**batch))
        return {*next(many.score_many([row])).scores, *of_trl, of_verl["score"]}

    try:
        assert 3 not in rewards()
        with pytest.raises(TypeError, match="bonus"):
            single.score(**row)
        assay.kill()
        file.write_text(REWARD)
        assay = Assay(tmp_path / "log", port=assay.port, model=file)
        assert rewards() == {single.score(**row).score} == {3}
    finally:
        assay.kill()


def test_a_function_uses_the_fallback_that_a_restart_has_added(tmp_path: Path) -> None:
    file = tmp_path / "mix.toml"
    reward = f'model = "{MODEL}"\nmax_length = 64\n'
    file.write_text(reward)
    assay = Assay(tmp_path / "log", model=file)
    function = RewardFunction(assay.url, mixed_fingerprints=True)
    try:
        assert function(prompts=["p"], completions=["r"])
        assay.kill()
        file.write_text(reward + "missing = -7")
        assay = Assay(tmp_path / "log", port=assay.port, model=file)
        assert function(prompts=["p"], completions=["long " * 99]) == [-7]
    finally:
        assay.kill()


def test_each_run_has_its_own_statistics(client: Client) -> None:
    names = ["<b>ppo</b> 7%20ü\n", 2027, "of a call"]
    row: dict[str, Any] = {"prompt": "p", "response": "a", "bonus": 1}
    assert RewardFunction(client.url, tenant="team", run=names[0])(["p"], ["a"], bonus=[1]) == [1]
    asyncio.run(
        verl.compute_score("data", "a", "", {"question": "p", "bonus": 1}, url=client.url, tenant="team", run=2027)
    )
    of_team = Client(client.url, tenant="team", run="of the client")
    assert of_team.score(**row, run=names[2]).ok
    assert next(iter(of_team.score_many([row], run="x" * 300))).results[0].ok

    runs = httpx2.get(f"{client.url}/api/status", trust_env=False).json()["named_runs"]
    found = {run["run_name"][:20]: run["run"]["spread"]["scores"] for run in runs if run["tenant"] == "team"}
    assert found == dict.fromkeys(["<b>ppo</b> 7%20ü", "2027", "of a call", "x" * 20], 1)


def test_a_run_in_the_url_of_a_client_gets_advice(client: Client) -> None:
    with pytest.raises(UnavailableError, match="pass its options as arguments"):
        Client(f"{client.url}?run=ppo").models()


def test_the_warning_of_a_run_is_not_ended_by_another_run(caplog: pytest.LogCaptureFixture) -> None:
    warnings = RewardWarnings()
    for _ in range(2):
        warnings.update({"model": "mix", "warning_details": [of_hack("hacked: 1")]}, "a")
        warnings.update({"model": "mix"}, "b")
    assert caplog.messages == ["run a: hacked: 1"]


def test_a_verifier_outlasts_the_part_that_a_restart_has_removed(tmp_path: Path) -> None:
    file = tmp_path / "mix.toml"
    file.write_text(REWARD)
    assay = Assay(tmp_path / "log", model=file)
    function = RewardFunction(assay.url, numbers={"bonus": length}, mixed_fingerprints=True)
    batch: dict[str, Any] = {"prompts": ["p"], "completions": ["r"], "extra": [3]}
    try:
        assert function(**batch) == [1]
        assay.kill()
        file.write_text(REWARD.replace("bonus", "extra"))
        assay = Assay(tmp_path / "log", port=assay.port, model=file)
        assert function(**batch) == function(**batch) == [3]
        with pytest.raises(ValueError, match="the reward reads no column 'bonus'"):
            RewardFunction(assay.url, numbers={"bonus": length})(**batch)
    finally:
        assay.kill()


def test_verl_keeps_its_keys_if_a_restart_changes_the_parts(tmp_path: Path) -> None:
    file = tmp_path / "mix.toml"
    file.write_text(REWARD)
    assay = Assay(tmp_path / "log", model=file)

    def logs(**options: Any) -> Any:
        columns = {"question": "p", "bonus": 4, "extra": 3}
        return asyncio.run(verl.compute_score("data", "r", "", columns, url=assay.url, **options))

    try:
        before = logs(mixed_fingerprints=True)
        assay.kill()
        file.write_text(REWARD.replace("bonus", "extra"))
        assay = Assay(tmp_path / "log", port=assay.port, model=file)
        assert logs(mixed_fingerprints=True) == before | {"score": 3, "part_bonus": 3}
        # other options start another run
        assert logs().keys() == {"score", "part_model", "part_extra"}
    finally:
        assay.kill()
