"""Tests that concurrent calls share requests, and that each ends as it would alone."""

from __future__ import annotations

import asyncio
import subprocess
import threading
from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx2
import pytest

from assay_reward import AssayError, MissingScoreError, RefusedError, UnavailableError, serve, verl
from fake import Gateway, Handler, failed, hang, judged, refuse, scored
from served import MODEL, Assay


@pytest.fixture(autouse=True)
def forget_clients(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("assay_reward.rewards._by_options", {})


async def reward(url: str, response: str, **options: Any) -> float:
    return float(await verl.compute_score("", response, "", {"question": "2 + 2?"}, url=url, **options))


def together(url: str, responses: Sequence[str], **options: Any) -> list[float | BaseException]:
    async def gather() -> list[float | BaseException]:
        return await asyncio.gather(*(reward(url, each, **options) for each in responses), return_exceptions=True)

    return asyncio.run(gather())


def alone(url: str, response: str, **options: Any) -> float | AssayError:
    try:
        return float(verl.compute_score_sync("", response, "", {"question": "2 + 2?"}, url=url, **options))
    except AssayError as error:
        return error


def sent(gateway: Gateway) -> list[list[str]]:
    return [[item["responses"][0] for item in call["items"]] for call in gateway.calls]


def test_calls_share_the_listing_and_requests_of_bounded_size(gateway: Gateway) -> None:
    listings = []

    def count(handler: Handler) -> None:
        # the watchdog's have no id
        listings.append(handler.headers["x-request-id"])
        handler.answer(200, {"models": gateway.models})

    gateway.listing_fault = count
    responses = ["a" * 300_000, "b" * 300_000, *map(str, range(260))]
    rewards = together(gateway.url, responses)
    assert sorted(map(len, sent(gateway))) == [2, 4, 256]
    assert len(set(listings) - {None}) == 1
    assert rewards[::9] == [alone(gateway.url, response) for response in responses[::9]]


@pytest.mark.parametrize("missing", ["raise", "lowest", -50])
def test_rewards_substitutes_and_errors_are_those_of_single_calls(assay: Assay, missing: object) -> None:
    responses = ["4", "long " * 99, "5", "", "\ud800", "4"]
    expected = [alone(assay.url, response, missing=missing, max_length=64) for response in responses]
    assert together(assay.url, responses, missing=missing, max_length=64) == expected
    assert isinstance(expected[0], float)
    assert isinstance(expected[1], float if missing == -50 else MissingScoreError)


def test_the_score_of_another_call_is_no_substitute(gateway: Gateway) -> None:
    def score(text: str) -> dict[str, Any]:
        if "good" in text:
            return judged(text) | {"score": 0.5}
        return failed("low_mass") | {"substitute": 0.5 if "good" in sent(gateway)[-1] else None}

    gateway.models[0]["judge"] = "unbounded"
    gateway.score = score
    good, bad = together(gateway.url, ["good", "bad"], missing="lowest")
    assert good == 0.5
    assert isinstance(bad, MissingScoreError)


def test_a_call_that_exceeds_the_budget_fails_alone(command: Path, tmp_path: Path) -> None:
    keys = tmp_path / "keys.toml"
    create = [str(command), "keys", "create", f"--file={keys}", "--tenant=a", "--budget=100/month"]
    key = subprocess.check_output(create, text=True).strip()
    with serve(MODEL, keys=keys, key=key, progress=False) as client:
        rewards = together(client.url, ["4", "long " * 100, "5"], key=key)
    assert list(map(type, rewards)) == [float, RefusedError, float]


def test_calls_go_on_alone_after_their_request_has_failed(gateway: Gateway) -> None:
    gateway.faults.extend([refuse(500)] * 3)
    assert together(gateway.url, "ab") == [alone(gateway.url, response) for response in "ab"]


def test_each_call_gets_the_reason_of_a_timeout(gateway: Gateway) -> None:
    gateway.faults.append(hang)
    gateway.models[0]["replicas_ready"] = 0
    first, second = together(gateway.url, "ab", timeout=1)
    assert isinstance(first, UnavailableError)
    assert first == second
    assert first is not second


def test_no_call_waits_for_the_retries_of_another(gateway: Gateway) -> None:
    gateway.score = lambda text: failed("unavailable") if "late" in text else scored(text)

    async def run() -> list[float]:
        late, early = (asyncio.create_task(reward(gateway.url, response)) for response in ("late", "early"))
        await asyncio.wait_for(early, 30)
        gateway.score = scored
        return [await late, await early]

    assert asyncio.run(run()) == [alone(gateway.url, response) for response in ("late", "early")]


@pytest.mark.parametrize("cancelled", [1, 2])
def test_a_request_is_cancelled_only_with_its_last_call(gateway: Gateway, cancelled: int) -> None:
    expected = alone(gateway.url, "c")
    has_arrived = threading.Event()
    may_answer = threading.Event()

    def score(text: str) -> dict[str, Any]:
        has_arrived.set()
        may_answer.wait(30)
        return scored(text)

    async def run() -> None:
        unsent, *calls = (asyncio.create_task(reward(gateway.url, response)) for response in "abc")
        await asyncio.sleep(0)
        unsent.cancel()
        await asyncio.to_thread(has_arrived.wait, 30)
        for call in calls[:cancelled]:
            call.cancel()

        if cancelled == 1:
            may_answer.set()
            assert await calls[1] == expected
        else:
            _, running = await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()}, timeout=20)
            assert not running
        assert calls[0].cancelled()

    gateway.score = score
    asyncio.run(run())
    may_answer.set()
    assert sent(gateway) == [["c"], ["b", "c"]]


def test_calls_that_wait_behind_earlier_ones_do_not_time_out(gateway: Gateway, monkeypatch: pytest.MonkeyPatch) -> None:
    # each request takes a sixth of the timeout
    for module in ("backlog", "coalescing"):
        monkeypatch.setattr(f"assay_reward.{module}.time", SimpleNamespace(monotonic=lambda: 100 * len(gateway.calls)))
    rewards = together(gateway.url, list(map(str, range(2000))), transport={"limits": httpx2.Limits(max_connections=1)})
    assert set(map(type, rewards)) == {float}
    assert len(gateway.calls) > 6
    # on a slow machine, the watchdog sees a ready replica meanwhile, and later requests get more time
    assert min(float(headers["x-assay-timeout"]) for headers in gateway.headers) == 599


def test_a_call_keeps_its_score_if_the_budget_ends_before_the_next(gateway: Gateway) -> None:
    spent = refuse(429, "limited", retry_after="9000", x_assay_budget_reset_seconds="8999")

    def score_and_spend(text: str) -> dict[str, Any]:
        gateway.faults.extend([spent] * 99)
        return scored(text)

    gateway.faults.append(spent)
    gateway.score = score_and_spend
    rewards = together(gateway.url, "ab", timeout=4, transport={"limits": httpx2.Limits(max_connections=1)})
    assert list(map(type, rewards)) == [float, UnavailableError]
