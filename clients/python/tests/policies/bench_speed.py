"""Compares the gateway's processor time under two formats, and with that of the program in `ASSAY_BEFORE`.

All scores but the first come from the cache, so the model takes no time. `make bench-policies` runs this.
"""

from __future__ import annotations

import os
import shutil
import statistics
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import httpx2
import pytest

from recipes.common import POLICY
from served import Assay

from .templates import FOLDER, HISTORY, SYSTEM, Template

ROUNDS = 40
BATCH = 256
MAX_RATIO = 1.1
MAX_RATIO_TO_EARLIER_PROGRAM = 1.05

MESSAGES = [SYSTEM, *HISTORY, {"role": "user", "content": "What is 9 - 2? Show the steps. " * 30}]
PROMPT = Template("qwen3", (FOLDER / "qwen3.jinja").read_text()).render(MESSAGES)
RESPONSE = f"<think>\n{'Count down twice. ' * 100}\n</think>\n\nThat makes 7."
CONVERSATION = [*MESSAGES, {"role": "assistant", "content": RESPONSE}]
CALLS: dict[str, tuple[str, Any]] = {
    "texts": ("/get_reward", {"query": [f"{PROMPT}{RESPONSE}<|im_end|>"] * BATCH, "prompts": [PROMPT] * BATCH}),
    "messages": ("/assay/v1/score", {"items": [{"messages": CONVERSATION}] * BATCH}),
    "short groups": ("/assay/v1/score", {"items": [{"prompt": "9 - 2?", "responses": ["It is 7.", "8"]}] * BATCH}),
}
OPTIONS = {
    "plain": "",
    "keep": "policy = 'policy'\nmissing = -50",
    "drop": "policy = 'policy,turns'\nmissing = -50\nreasoning = 'drop'",
}


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[[str], Assay]]:
    """Starts servers with some lines of a reward file."""
    policy = shutil.copytree(POLICY, tmp_path / "policy")
    shutil.copy(FOLDER / "qwen3.jinja", policy / "chat_template.jinja")
    servers: list[Assay] = []

    def start_one(lines: str) -> Assay:
        file = tmp_path / f"r{len(servers)}.toml"
        file.write_text(f"model = '{POLICY}'\ntruncation = 'left'\n{lines}")
        servers.append(Assay(file.with_suffix(".log"), model=file))
        return servers[-1].until_ready()

    yield start_one
    for server in servers:
        server.kill()


def processor_seconds(server: Assay) -> float:
    threads = Path(f"/proc/{server.process.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def median_ratio(measured: Assay, baseline: Assay, call: str) -> float:
    path, body = CALLS[call]

    def seconds(server: Assay) -> float:
        before = processor_seconds(server)
        httpx2.post(server.url + path, json=body, trust_env=False, timeout=60).raise_for_status()
        return processor_seconds(server) - before

    def ratio(*, is_measured_first: bool) -> float:
        # the server that runs first finds colder caches, so they take turns
        if is_measured_first:
            return seconds(measured) / seconds(baseline)
        baseline_seconds = seconds(baseline)
        return seconds(measured) / baseline_seconds

    # fills the cache, so that the model computes each conversation once
    for server in (measured, baseline):
        first_rows = {name: rows[:1] for name, rows in body.items()}
        httpx2.post(server.url + path, json=first_rows, trust_env=False, timeout=60).raise_for_status()

    return statistics.median(ratio(is_measured_first=number % 2 == 0) for number in range(ROUNDS))


def test_a_policy_costs_about_as_much_as_chatml(start: Callable[[str], Assay]) -> None:
    ratio = median_ratio(start("policy = 'policy'"), start("policy_format = 'chatml'"), "texts")
    print(f"a policy takes {ratio:.3f} times the processor time of chatml")
    assert ratio <= MAX_RATIO


@pytest.mark.skipif("ASSAY_BEFORE" not in os.environ, reason="needs release builds in ASSAY_BEFORE and ASSAY_BINARY")
@pytest.mark.parametrize("options", OPTIONS)
def test_reading_costs_about_as_much_as_in_an_earlier_program(
    start: Callable[[str], Assay], options: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    current = start(OPTIONS[options])
    monkeypatch.setenv("ASSAY_BINARY", os.environ["ASSAY_BEFORE"])
    earlier = start(OPTIONS[options])

    ratios = {call: round(median_ratio(current, earlier, call), 3) for call in CALLS}
    print(f"processor time with {options}, against the earlier program: {ratios}")
    assert max(ratios.values()) <= MAX_RATIO_TO_EARLIER_PROGRAM
