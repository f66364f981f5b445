"""Generates episodes, and checks that each gets one reward and one length in all the forms that trainers send."""

from __future__ import annotations

import json
import os
import random
import re
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from importlib.metadata import distributions
from pathlib import Path
from typing import Any

import httpx2
import pytest

from assay_reward import Client
from assay_reward.groups import episode_row
from assay_reward.trl import conversations
from served import ROOT

Message = dict[str, Any]

MAX_LENGTH = 4096
FALLBACK = -50
# changes to the guide's reward file
OPTION_SETS = {"keep": {"reasoning": "'keep'"}, "drop": {}, "strict": {"unread": "'refuse'"}}
# the published templates of Gemma-2, Llama 3.1 and Qwen3, by their names in TRL
REWARD_TEMPLATES = ["gemma", "llama3_1", "qwen3"]
CALL = {"id": "a1b2c3d4e", "type": "function", "function": {"name": "less", "arguments": {"x": 9}}}
CALL_LENGTH = len('less{"x":9}')


@dataclass(frozen=True)
class Notation:
    """The texts that a policy and its trainer write."""

    render: Callable[[list[Message]], str]
    """Renders a prompt."""
    prefill: str
    """The end of each prompt that belongs to the assistant's turn."""
    plain: str
    """A turn without reasoning, with `{answer}`; empty if the policy always reasons."""
    reasoned: str
    """A turn with `{reasoning}` and `{answer}`; empty if it never reasons."""
    end: str
    user: str
    """The text from one answer to the next turn of the policy, with `{text}`."""
    call: str = ""
    tool: str = ""
    """The text from a call to the next turn, with `{text}`."""
    has_unparsed_calls: bool = False
    """True if the calls cannot be read back, as in XML."""
    is_flexible: bool = False
    """True if the template has system messages, any order of roles, and parallel calls."""


@dataclass
class Episode:
    """One rollout in three forms."""

    prompt: list[Message]
    begun: str = ""
    """The caller's own start of the first turn."""
    text: str = ""
    contents: list[Message] = field(default_factory=list)
    """Messages that have the markup of their turns."""
    parsed: list[Message] = field(default_factory=list)
    length: int = 0
    is_finished: bool = True
    is_cut_in_markup: bool = False

    @property
    def last_turn(self) -> Message:
        return [turn for turn in self.parsed if turn["role"] == "assistant"][-1]

    @property
    def lacks_answer(self) -> bool:
        return not self.last_turn["content"] and "tool_calls" not in self.last_turn

    @property
    def has_calls(self) -> bool:
        return any("tool_calls" in turn for turn in self.parsed)

    @property
    def has_given_up(self) -> bool:
        return self.lacks_answer and ("reasoning_content" in self.last_turn or not self.has_calls)


@dataclass(frozen=True)
class Outcome:
    reward: float
    length: int | None
    names: frozenset[str]


class Writer:
    """Plays a policy and its environment, until a random number of characters is used up."""

    def __init__(self, notation: Notation, seed: int) -> None:
        self.notation = notation
        self.random = random.Random(seed)
        self.room = self.random.choice([MAX_LENGTH, self.random.randint(1, 40), self.random.randint(1, 200)])
        openings = [[], ["user", "assistant"]]
        if notation.is_flexible:
            openings += [["system"], ["system", "assistant"], ["assistant"], ["system", "user"]]
        self.episode = Episode([self.message(role) for role in [*self.random.choice(openings), "user"]])

    def words(self) -> str:
        return "-".join(self.random.choices(["Ten", "É", "12", "Go"], k=self.random.randint(2, 5)))

    def message(self, role: str) -> Message:
        return {"role": role, "content": self.words()}

    def write(self, text: str, *, is_markup: bool = False) -> str:
        written = text[: self.room]
        if written != text and self.episode.is_finished:
            self.episode.is_finished = False
            self.episode.is_cut_in_markup = is_markup or not written
        self.room -= len(written)
        self.episode.text += written
        return written

    def fill(self, form: str) -> dict[str, str]:
        """Writes a form with random words, and returns what has fitted of them."""
        filled = {}
        for index, piece in enumerate(re.split(r"\{(reasoning|answer|text)\}", form)):
            if index % 2:
                filled[piece] = self.write(self.words())
            else:
                self.write(piece, is_markup=True)
        return filled

    def policy_turn(self, *, calls: bool) -> None:
        notation, episode = self.notation, self.episode
        form = self.random.choice([form for form in (notation.plain, notation.reasoned) if form])
        if form == "{answer}" and not calls and not episode.text and self.random.random() < 0.3:
            episode.begun = "So:"

        count = self.random.randint(1, 1 + notation.is_flexible) * calls
        if calls:
            form = notation.call + notation.call[notation.call.rfind("<") :] * (count - 1)
        elif self.random.random() < 0.15:
            form = form.replace("{answer}", "")

        start = len(episode.text)
        filled = self.fill(form)
        count *= episode.is_finished
        episode.length += sum(map(len, filled.values())) + count * CALL_LENGTH

        prefill = "" if episode.begun and not start else notation.prefill
        episode.contents.append({"role": "assistant", "content": prefill + episode.text[start:]})
        fields = {"reasoning_content": filled.get("reasoning"), "tool_calls": [CALL] * count}
        episode.parsed.append({"role": "assistant", "content": filled.get("answer", "")})
        episode.parsed[-1].update({name: value for name, value in fields.items() if value})

    def generate(self) -> Episode:
        episode = self.episode
        for turns_left in reversed(range(self.random.randint(1, 3))):
            has_reply = turns_left > 0 or self.random.random() < 0.3
            calls = has_reply and bool(self.notation.call) and self.random.random() < 0.4
            self.policy_turn(calls=calls)

            if not has_reply:
                self.write(self.notation.end, is_markup=True)
            elif text := self.fill(self.notation.tool if calls else self.notation.user)["text"]:
                reply = {"role": "tool" if calls else "user", "content": text}
                episode.contents.append(reply)
                episode.parsed.append(reply)
            if not episode.is_finished:
                break
        return episode


def published_template(name: str) -> Path:
    """Returns a chat template from the package of TRL."""
    for package in distributions(name="trl", path=[os.environ.get("TRL_PACKAGES", ""), *sys.path]):
        return Path(str(package.locate_file(f"trl/chat_templates/{name}.jinja")))
    pytest.skip("the chat templates of TRL are missing: scripts/test-python.sh installs them")


def recipe() -> dict[str, str]:
    """Returns the keys of the guide's reward file, with their values in TOML."""
    text = re.findall(r"```toml\n(.*?)```", (ROOT / "docs/guide/trainers.md").read_text(), re.DOTALL)[0]
    return dict(re.findall(r"^(\w+) = (\S+)", text, re.MULTILINE))


def reward_files(folder: Path, name: str, policy: Path, template: str = "gemma") -> list[Path]:
    """Writes the guide's reward file with a length, once for each set of options."""
    options = recipe()
    options["policy"] = re.sub(r'[^",]+', str(policy), options["policy"], count=1)
    del options["model"]
    parts = f"""[parts.long]\nlength = {{ free = 0, limit = {MAX_LENGTH} }}
[parts.model]\nmodel = '{ROOT / "tests/golden/qwen3"}'\nchat_template = '{published_template(template)}'"""

    files = [folder / f"{name}-{option_set}.toml" for option_set in OPTION_SETS]
    for file, changes in zip(files, OPTION_SETS.values(), strict=True):
        file.write_text("".join(f"{key} = {value}\n" for key, value in (options | changes).items()) + parts)
    return files


class Routes:
    """Sends an episode as each trainer does."""

    def __init__(self, client: Client) -> None:
        headers = {"authorization": f"Bearer {client.key}"} if client.key else {}
        self.http = httpx2.Client(base_url=client.url, headers=headers, trust_env=False, timeout=120)

    def outcomes(self, reward: str, notation: Notation, episode: Episode) -> Iterator[tuple[str, Outcome]]:
        rendered = notation.render(episode.prompt) + episode.begun
        prompt = episode.prompt + [{"role": "assistant", "content": episode.begun}] * bool(episode.begun)
        turns = sum(turn["role"] == "assistant" for turn in episode.contents)
        rows = {
            "TRL": conversations([prompt], [episode.parsed])[0],
            "TRL with texts": conversations([rendered], [episode.text])[0],
            "verl": {"prompt": prompt, "responses": [("" if episode.begun else notation.prefill) + episode.text]},
            "ms-swift": episode_row([*prompt, *episode.contents], turns),
        }
        items = self.post("/assay/v1/score", reward, {"items": list(rows.values())}).json()["items"]
        for trainer, item in zip(rows, items, strict=True):
            [result] = item["results"]
            assert result["score"] is not None or "substitute" in result, (trainer, result, episode)
            names = frozenset([*result.get("unread", ()), *result.get("guesses", ()), result.get("substitute_reason")])
            length = round(-MAX_LENGTH * result["part_scores"]["long"])
            yield trainer, Outcome(result.get("substitute", result["score"]), length, names)

        answer = self.post("/get_reward", reward, {"query": [rendered + episode.text], "prompts": [rendered]})
        yield "OpenRLHF", _outcome(answer, answer.json()["rewards"][0])
        answer = self.post("/slime/reward", reward, {"prompt": rendered, "response": episode.text})
        yield "slime", _outcome(answer, answer.json())
        output = [item for turn in episode.parsed for item in _output_items(turn)]
        body = {"responses_create_params": {"input": prompt}, "response": {"output": output}}
        answer = self.post("/nemo-gym/verify", reward, body)
        yield "NeMo Gym", _outcome(answer, answer.json()["reward"])

    def post(self, path: str, reward: str, body: Any) -> httpx2.Response:
        answer = self.http.post(f"{path}?model={reward}", json=body)
        assert answer.is_success, (answer.text, body)
        return answer

    def check(self, name: str, notation: Notation, seeds: range) -> Counter[str]:
        """Checks the episodes of these seeds, and counts what has occurred."""
        seen: Counter[str] = Counter()
        for seed in seeds:
            episode = Writer(notation, seed).generate()
            for option_set in OPTION_SETS:
                outcomes = dict(self.outcomes(f"{name}-{option_set}", notation, episode))
                seen.update(_compare(episode, outcomes, notation))
        return seen


def _outcome(answer: httpx2.Response, reward: float) -> Outcome:
    names = ", ".join(answer.headers.get(f"x-assay-{header}", "") for header in ("unread", "guesses")).split(", ")
    return Outcome(reward, None, frozenset(names + ["no_answer"] * (reward == FALLBACK)))


def _output_items(turn: Message) -> Iterator[Message]:
    """Converts a message to the Responses API."""
    if "reasoning_content" in turn:
        yield {"type": "reasoning", "summary": [{"type": "summary_text", "text": turn["reasoning_content"]}]}
    if turn["role"] == "tool":
        yield {"type": "function_call_output", "call_id": CALL["id"], "output": turn["content"]}
    elif "tool_calls" in turn:
        for _ in turn["tool_calls"]:
            yield {"type": "function_call", "call_id": CALL["id"], "name": "less", "arguments": json.dumps({"x": 9})}
    elif turn["content"] or "reasoning_content" not in turn:
        yield {"role": turn["role"], "content": turn["content"]}


def _compare(episode: Episode, outcomes: dict[str, Outcome], notation: Notation) -> Iterator[str]:
    if episode.is_cut_in_markup:
        # half a token has no form as messages, so only the texts can agree
        texts = {outcomes[trainer].reward for trainer in ("TRL with texts", "OpenRLHF", "slime")}
        assert len(texts) == 1, (episode, outcomes)
        yield "cut in markup"
        return

    expected = outcomes["TRL"]
    assert expected.length == episode.length, (episode, expected)
    for trainer, outcome in outcomes.items():
        context = (trainer, outcome, expected, episode)
        assert ("no_answer" in outcome.names) == episode.lacks_answer, context
        assert (outcome.reward == FALLBACK) == episode.has_given_up, context
        if not episode.has_given_up:
            assert ("closing_turns" in outcome.names) == (episode.parsed[-1]["role"] != "assistant"), context

        is_named = outcome.names & {"call_text", "response_markup"} or episode.has_given_up
        if notation.has_unparsed_calls and episode.has_calls and is_named:
            yield "unparsed call"
            continue

        assert outcome.length in (None, episode.length), context
        if outcome.reward != expected.reward:
            # kept reasoning reaches some templates only inside the content
            assert expected.names & {"reasoning", "earlier_reasoning"}, context
            yield "unread reasoning"
        elif episode.lacks_answer:
            yield "no answer"
        else:
            yield "equal with calls" if episode.has_calls else "equal"
