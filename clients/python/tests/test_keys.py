"""Tests API keys and their limits, with the real `assay`."""

from __future__ import annotations

import asyncio
import logging
import re
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from assay_reward import Client, RefusedError, UnavailableError, areal, verl
from assay_reward.trl import RewardFunction
from fake import Gateway, failed, refuse
from served import MODEL, Assay, binary, wait_until

Connect = Callable[..., Any]
LIMITS = {
    "free": [],
    "narrow": ["--tokens-in-flight=300"],
    "batch": ["--budget=1000/month"],
    "single": ["--budget=1000/month"],
}


@dataclass
class Lab:
    """A server with a reward file, and a key for each tenant of `LIMITS`."""

    url: str
    file: Path
    keys: dict[str, str]


def assay_keys(file: Path, *arguments: str) -> str:
    return subprocess.check_output([str(binary()), "keys", *arguments, f"--file={file}"], text=True).strip()


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Lab]:
    folder = tmp_path_factory.mktemp("lab")
    file = folder / "keys.toml"
    keys = {name: assay_keys(file, "create", f"--tenant={name}", f"--id={name}", *LIMITS[name]) for name in LIMITS}
    (folder / "quality.toml").write_text(f'model = "{MODEL}"')
    assay = Assay(folder / "log", model=folder / "quality.toml", keys=file).until_ready()
    yield Lab(assay.url, file, keys)
    assay.kill()


@pytest.mark.parametrize("saved", ["{}\n", "\ufeff{}\r\n", " {} "])
def test_a_key_is_trimmed(lab: Lab, connect: Connect, saved: str, monkeypatch: pytest.MonkeyPatch) -> None:
    key = saved.format(lab.keys["free"])
    assert connect(lab.url, key=key, timeout=20).score(text="a").ok
    monkeypatch.setenv("ASSAY_API_KEY", key)
    assert Client(lab.url).key == lab.keys["free"]


@pytest.mark.parametrize("key", ["ak_1_secret\nak_2_secret", "“ak_1_secret”"])
def test_an_invalid_key_is_an_error_that_does_not_show_it(key: str) -> None:
    with pytest.raises(ValueError, match="pass only the key") as error:
        Client("127.0.0.1:9", key=key)
    assert "secret" not in str(error.value)


@pytest.mark.parametrize("user", ["assay:{}", "{}", "assay:{}\n"])
def test_a_key_in_a_url_works_and_is_in_no_log(
    lab: Lab, gateway: Gateway, connect: Connect, user: str, caplog: pytest.LogCaptureFixture
) -> None:
    def with_key(url: str) -> str:
        return url.replace("://", f"://{user.format(lab.keys['free'])}@")

    caplog.set_level(logging.DEBUG)
    assert connect(*Client(with_key(lab.url)).urls).score(text="a").ok
    with pytest.raises(RefusedError, match="not the address of a gateway") as refused:
        connect(with_key(lab.url) + f"/wrong?key={lab.keys['free']}").score(text="a")
    gateway.faults.extend([refuse(500)] * 3)
    with pytest.raises(UnavailableError) as unavailable:
        connect(with_key(gateway.url)).score(text="a")

    assert f"trying {gateway.url}" in caplog.text
    assert lab.keys["free"] not in f"{caplog.text} {refused.value} {unavailable.value} {Client(with_key(lab.url))}"


@pytest.mark.parametrize("scheme", ["grpc", "https"])
def test_a_wrong_scheme_ends_a_call_unless_another_url_may_work(
    lab: Lab, gateway: Gateway, connect: Connect, scheme: str
) -> None:
    wrong = lab.url.replace("http", scheme)
    with pytest.raises(UnavailableError, match="check the URL's scheme"):
        connect(wrong, timeout=20).score(text="a")

    gateway.faults.extend([refuse(503)] * 2)
    assert connect(wrong, gateway.url).score(text="a").ok


# === limits ===


def step(kind: str, prompts: list[str], **options: Any) -> list[Any]:
    """Scores a response to each prompt with a reward function that takes a batch, or single rollouts."""
    if kind == "batch":
        return RewardFunction(missing=-50, **options)(prompts=prompts, completions=["4"] * len(prompts))

    async def gather() -> list[Any]:
        calls = (verl.compute_score("", "4", "", {"question": each}, missing=-50, **options) for each in prompts)
        return await asyncio.gather(*calls)

    return asyncio.run(gather())


@pytest.mark.parametrize("kind", ["batch", "single"])
def test_a_call_above_the_limit_of_a_key_is_split_if_its_rows_fit(lab: Lab, kind: str) -> None:
    prompts = [f"{kind} {number}" for number in range(40)]
    expected = step(kind, prompts, url=lab.url, key=lab.keys["free"])
    assert step(kind, prompts, url=lab.url, key=lab.keys["narrow"]) == expected
    with pytest.raises(RefusedError, match="exceed the limit"):
        list(Client(lab.url, key=lab.keys["narrow"]).score_many([{"prompt": "p", "responses": prompts}]))


@pytest.mark.parametrize("kind", ["batch", "single"])
def test_a_trainer_warns_of_its_budget_and_waits_until_it_is_raised(
    lab: Lab, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    access: dict[str, Any] = {"url": lab.url, "key": lab.keys[kind]}
    reward = RewardFunction(**access, timeout=60)
    for number in range(100):
        reward(prompts=[str(number)], completions=["4"])
        if warning := re.search(r"only (\d+) of the budget's 1,000 tokens are left", caplog.text):
            break
    assert warning
    assert 50 < int(warning[1]) <= 100

    prompts = [f"a later prompt {number}" for number in range(20)]
    with pytest.raises(UnavailableError, match=r"budget.* exceeds what is left"):
        list(Client(**access, timeout=30).score_many([{"prompt": "p", "responses": prompts[:8]}]))

    caplog.clear()
    with ThreadPoolExecutor() as threads:
        rewards = threads.submit(step, kind, prompts, **access, timeout=60)
        wait_until(lambda: "spent budget" in caplog.text)
        assay_keys(lab.file, "update", kind, "--budget=100000/month")
        assert rewards.result() == step(kind, prompts, url=lab.url, key=lab.keys["free"])


@pytest.mark.parametrize("kind", ["batch", "single"])
def test_a_budget_that_ends_during_a_retry_causes_no_fallback(gateway: Gateway, kind: str) -> None:
    def fail_and_spend(_: str) -> dict[str, Any]:
        gateway.faults.extend([refuse(429, "limited", retry_after="9000", x_assay_budget_reset_seconds="8999")] * 99)
        return failed("deadline_exceeded")

    gateway.score = fail_and_spend
    with pytest.raises(UnavailableError):
        step(kind, ["a", "b"], url=gateway.url, timeout=2)


@pytest.mark.parametrize("renewal", ["9000", "19"])
def test_areals_pool_waits_for_no_limit_beyond_its_timeout(
    gateway: Gateway, renewal: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reward() -> float:
        return areal.reward_fn("", "4", [], [], [{"role": "user", "content": "2 + 2?"}])

    monkeypatch.setenv("ASSAY_URL", gateway.url)
    gateway.faults.append(refuse(429, "limited", retry_after="0.1"))
    assert reward()

    gateway.faults.append(refuse(429, "limited", retry_after="20", x_assay_budget_reset_seconds=renewal))
    with pytest.raises(UnavailableError, match="exceeds what is left"):
        reward()
