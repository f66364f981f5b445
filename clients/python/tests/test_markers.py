"""Tests with the real `assay` that every adapter gets each text of a random episode to the model, or warns of it.

Each text has a marker. `tests/src/inputs/markers` does the same for files and routes.
"""

from __future__ import annotations

import asyncio
import random
import types
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from assay_reward import Client, MissingScoreError, areal, easyr1, reading_warnings, verifiers, verl
from assay_reward.trl import AsyncRewardFunction, RewardFunction
from served import ROOT, Assay
from test_rewards import ADAPTERS, swift_function

EPISODES = 16
JUDGE = "extends = 'default'\nmin_mass = 0\ncriteria = ['It is good.']"


class Episode:
    """A random conversation with its columns. `parts` has the name of the part of each marker."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.parts: dict[str, str] = {}
        self.prompt: list[dict[str, Any]] = []
        self.columns: dict[str, Any] = {}

        if self.sometimes():
            self.add("system", "system")
        if self.sometimes():
            self.add("user", "other_turns")
            self.add("assistant", "other_turns", reasoning_content=self.marker("earlier_reasoning"))
        self.add("user", "prompt")
        if self.sometimes():
            call = {"id": "c", "name": "find", "arguments": f'{{"q": "{self.marker("tool_calls")}"}}'}
            self.add("assistant", "text_beside_tool_calls", tool_calls=[call])
            self.add("tool", "tool_results")
            if self.sometimes():
                self.columns["tools"] = [{"name": "find", "description": self.marker("tools"), "parameters": {}}]
        if self.sometimes():
            self.columns[self.random.choice(["rubric", "rubrics"])] = [self.marker("rubric")]

        reasoning = f"<think>{self.marker('reasoning')}</think>" if self.sometimes() else ""
        self.response = reasoning + self.marker("response")
        self.messages = [*self.prompt, {"role": "assistant", "content": self.response}]

    def sometimes(self) -> bool:
        return self.random.choice([False, True])

    def marker(self, part: str) -> str:
        marker = f"9{len(self.parts):04b}9"
        self.parts[marker] = part
        return marker

    def add(self, role: str, part: str, **fields: Any) -> None:
        self.prompt.append({"role": role, "content": self.marker(part), **fields})


def pydantic_model(fields: dict[str, Any]) -> Any:
    def model_dump(include: Any = fields, **_: Any) -> dict[str, Any]:
        return {name: fields[name] for name in include}

    return types.SimpleNamespace(**fields, model_dump=model_dump)


def reward(adapter: str, episode: Episode, monkeypatch: pytest.MonkeyPatch) -> Any:
    """Calls an adapter with the arguments of its trainer."""
    prompt = episode.prompt
    response = episode.response
    columns = {**episode.columns, "id": "a", "answer": "b"}
    batch = {name: [value] for name, value in columns.items()}
    task = types.SimpleNamespace(data=pydantic_model(columns))
    trace = types.SimpleNamespace(
        messages=list(map(pydantic_model, episode.messages)), tools=list(map(pydantic_model, columns.get("tools", [])))
    )
    sample = {"ground_truth": {"prompt": prompt, **columns}, "response": response}

    calls: dict[str, Callable[[], Any]] = {
        "trl": lambda: RewardFunction()([prompt], [episode.messages[-1:]], **batch)[0],
        "async trl": lambda: asyncio.run(AsyncRewardFunction()([prompt], [response], **batch))[0],
        "verl": lambda: asyncio.run(verl.compute_score("x", response, "b", {"question": prompt, **columns})),
        "easyr1": lambda: easyr1.compute_score([sample])[0]["overall"],
        "swift": lambda: swift_function(monkeypatch, {})([response], messages=[episode.messages], **batch)[0],
        "areal": lambda: asyncio.run(areal.Reward()("", response, [], [], prompt, **columns)),
        "areal pool": lambda: areal.reward_fn("", response, [], [], prompt, **columns),
        "verifiers": lambda: asyncio.run(verifiers.assay(task, trace)),
    }
    return calls[adapter]()


@pytest.fixture(scope="module", params=["qwen3", "language-model", "encoders/bert"])
def client(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Client]:
    """A client of a reward model, a judge or an encoder."""
    folder = tmp_path_factory.mktemp("markers")
    (folder / "judge.toml").write_text(JUDGE)
    judge = str(folder / "judge.toml") if request.param == "language-model" else ""
    model = ROOT / "tests/golden" / request.param
    if request.param == "encoders/bert":
        (folder / "pair.toml").write_text(f'model = "{model}"\nencoder_input = "pair"')
        model = folder / "pair.toml"
    assay = Assay(folder / "log", model=model, judge=judge).until_ready()
    with Client(assay.url) as client:
        yield client
    assay.kill()


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_each_marker_is_read_or_named_or_refused(
    client: Client, adapter: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv("ASSAY_URL", client.url)
    monkeypatch.setattr("assay_reward.rewards._by_options", {})
    monkeypatch.setattr("assay_reward.trl._functions", set())

    for episode in map(Episode, range(EPISODES)):
        [scored] = client.score_many([{"messages": episode.messages, **episode.columns}])
        [result] = scored.results
        if not result.ok:
            assert "tool" in str(result.problem)
            with pytest.raises(MissingScoreError, match="tool"):
                reward(adapter, episode, monkeypatch)
            continue

        rubric = episode.columns.get("rubric", episode.columns.get("rubrics")) if result.criteria else None
        [tokenized] = client.tokenize(messages=episode.messages, tools=episode.columns.get("tools"), rubric=rubric)
        missing = {part for marker, part in episode.parts.items() if marker not in tokenized.text}
        assert set(result.unread) == missing
        assert set(tokenized.unread) == missing - {"rubric"}

        reading_warnings._warn_of_unread.cache_clear()
        caplog.clear()
        # equal bits show that the tokens are the same
        assert reward(adapter, episode, monkeypatch) == result.score
        assert {part for part in episode.parts.values() if f"({part})" in caplog.text} == missing


def test_an_unread_part_is_logged_once_or_refused(assay: Assay, caplog: pytest.LogCaptureFixture) -> None:
    messages = [{"role": "user", "content": "a"}, {"role": "assistant", "content": "b", "reasoning_content": "c"}]
    reading_warnings._warn_of_unread.cache_clear()
    with Client(assay.url) as client:
        assert [client.score(messages=messages).unread for _ in range(2)] == [("reasoning",)] * 2
    assert caplog.text.count("(reasoning)") == 1

    with pytest.raises(MissingScoreError, match=r"\(reasoning\)"):
        RewardFunction(assay.url, unread="refuse")([messages[:1]], [messages[1:]])


@pytest.mark.parametrize(
    ("column", "value", "part"),
    [("system", "Be brief.", "system"), ("history", [["c", "d"]], "other_turns"), ("requirements", "Short", "rubric")],
)
def test_columns_beside_a_trainers_prompt_are_named(client: Client, column: str, value: Any, part: str) -> None:
    plain = client.score(prompt="a", response="b")
    with RewardFunction(client.url) as lenient, RewardFunction(client.url, unread="refuse") as strict:
        assert lenient(["a"], ["b"], **{column: [value]}) == [plain.score]
        # the prompt repeats this one
        assert strict(["a"], ["b"], system=["a"]) == [plain.score]
        if plain.criteria or part != "rubric":
            with pytest.raises(MissingScoreError, match=rf"\({part}\)"):
                strict(["a"], ["b"], **{column: [value]})
