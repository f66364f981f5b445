"""Joins the responses to a prompt into one row, and checks that a model which compares them has seen whole groups."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from .policy import opened_reasoning, splits_turns
from .results import Result
from .rows import Row, to_json
from .stream import BYTES, CONVERSATIONS


@dataclass(frozen=True, slots=True)
class ServedModel:
    """The properties of a model that decide how rollouts are sent to it."""

    is_judge: bool
    compares_responses: bool
    columns: frozenset[str] = frozenset()
    """The columns of a row that the judge's file reads."""
    policy_format: str = "auto"
    """The server's default."""
    prefills: tuple[str, ...] = ()
    """The texts with which the template of its policy begins a response."""
    missing: str | None = None
    """The value of `missing` in the reward's file."""
    parts: tuple[str, ...] = ()
    """The names of the reward's parts."""
    number_columns: tuple[str, ...] = ()
    """The columns that its parts and checks read, each with a number for each response."""
    required_columns: tuple[str, ...] = ()
    """Those of them that parts read. A response without such a number has no reward."""
    removed_columns: frozenset[str] = frozenset()
    """Those of `number_columns` that the reward has read only before a restart."""

    @property
    def has_policy(self) -> bool:
        """True if the server has learned the format of a named policy."""
        return self.policy_format.startswith("policy:")

    @classmethod
    def find(cls, listing: Sequence[Mapping[str, Any]], name: str | None) -> ServedModel:
        """Looks a model up in a gateway's list. Without a name, the list has one model with its adapters and judges."""
        models = find_models(listing, name)
        first = models[0] if models else {}
        sources = [part["source"] for part in (first.get("reward") or {}).get("parts", ())]
        return cls(
            is_judge=any(model.get("judge") for model in models),
            compares_responses=all(model.get("compares_responses") for model in models),
            columns=frozenset(name for model in models for name in model.get("columns", ())),
            policy_format=first.get("policy_format", "auto"),
            prefills=tuple(first.get("prefills", ())),
            missing=first.get("options", {}).get("missing"),
            parts=tuple(first.get("parts", ())),
            number_columns=tuple(first.get("number_columns", ())),
            required_columns=tuple(each["column"] for each in sources if isinstance(each, dict) and "column" in each),
        )

    def prefill_of(self, prompt: str) -> str:
        """Returns the start of the response that a rendered prompt has, and that its messages lack."""
        return max([opened_reasoning(prompt), *filter(prompt.endswith, self.prefills)], key=len)


def find_models(listing: Sequence[Mapping[str, Any]], name: str | None) -> Sequence[Mapping[str, Any]]:
    """Returns the entry of a gateway's list that has this name or alias, or else all entries."""
    return (
        [model for model in listing if name == model["name"]]
        or [model for model in listing if name in model.get("aliases", ())]
        or [model for model in listing if not name and model.get("is_default")]
        or listing
    )


@dataclass(frozen=True, slots=True)
class Batching:
    """The way in which a trainer passes its groups to a reward function."""

    group_size: int | None = None
    """The number of responses to each prompt, if the trainer tells it."""
    is_distributed: bool = False
    """True if other processes may have responses of the same group."""


@dataclass(slots=True)
class Group:
    """A row for the gateway, and the rollouts that it has."""

    row: Row
    indices: list[int] = field(default_factory=list)
    """The place of each of its conversations among the rollouts."""
    characters: int = 0

    def with_numbers(self, numbers: Sequence[Row]) -> Group:
        """Adds the numbers of its rollouts to the row, as a list for each column. `numbers` has those of all."""
        lists = {name: [numbers[index][name] for index in self.indices] for name in numbers[0]}
        return replace(self, row={**self.row, "metadata": {**self.row.get("metadata", {}), **lists}}) if lists else self


def rollout_row(prompt: Sequence[Any], turns: Sequence[Any]) -> Row:
    """Returns the row of one rollout. It keeps the prompt apart, unless the roles show where that ends."""
    if not prompt or not turns or ("assistant" not in map(_role, prompt) and "user" not in map(_role, turns)):
        return {"messages": [*prompt, *turns]}
    if _is_plain(list(turns)):
        return {"prompt": list(prompt), "responses": [list(turns)]}
    return {"prompt": list(prompt), "completion": list(turns)}


def episode_row(messages: Sequence[Any], policy_turns: int | None) -> Row:
    """Returns the row of a conversation whose last answers the policy has written, if the trainer tells how many."""
    answers = [index for index, message in enumerate(messages) if _role(message) == "assistant"]
    if not policy_turns or not answers:
        return {"messages": messages}
    start = answers[-policy_turns:][0]
    return rollout_row(messages[:start], messages[start:])


def prompt_of(messages: Sequence[Any]) -> list[Any]:
    """Returns a conversation without the answers and the results of tools at its end."""
    prompt = list(messages)
    while prompt and _role(prompt[-1]) in ("assistant", "tool"):
        prompt.pop()
    return prompt


def join(rollouts: Iterable[Row], model: ServedModel, batching: Batching) -> list[Group]:
    """Joins rollouts that differ only in their responses. Each rollout is a row of one conversation."""
    groups: list[Group] = []
    latest: dict[str, Group] = {}
    for index, rollout in enumerate(rollouts):
        row = rollout if _is_episode(rollout, model) else _as_group(rollout)
        responses = row.get("responses", ())
        key = prompt_key(row) if responses else ""
        characters = sum(len(str(response)) for response in responses)

        group = latest.get(key)
        if key and group and _has_room(group, characters, model, batching):
            group.row = {**row, "responses": [*_as_group(group.row)["responses"], *responses]}
        else:
            group = latest[key] = Group(rollout)
            groups.append(group)
        group.indices.append(index)
        group.characters += characters
    return groups


def check_whole(group: Group, results: Sequence[Result], model: ServedModel, batching: Batching) -> None:
    """Raises ValueError if the scores compare responses, and these may be only a part of the trainer's group."""
    if not _is_compared(group, results, model):
        return

    size = len(group.indices)
    if "responses" not in _as_group(group.row) or not all(map(_is_plain, group.row.get("responses", ()))):
        reason = "a completion is more than one plain message"
    elif batching.group_size and size != batching.group_size:
        reason = (
            f"this process has {size} of the {batching.group_size} responses to a prompt "
            "(the batch size of each process must be a multiple of num_generations)"
        )
    elif batching.is_distributed and not batching.group_size:
        reason = "this trainer may divide a group over its processes"
    elif size < 2:
        reason = "this trainer has passed one response alone"
    else:
        return
    raise ValueError(
        f"the reward compares the responses to a prompt with each other, but {reason}: "
        "pass whole groups, or use a model and criteria that score each response by itself"
    )


def prompt_key(row: Row) -> str:
    """Returns a text that identifies all of a row but its responses; empty if the row cannot be sent."""
    try:
        return to_json({name: value for name, value in row.items() if name != "responses"})
    except (TypeError, ValueError, RecursionError):
        return ""


def _has_room(group: Group, characters: int, model: ServedModel, batching: Batching) -> bool:
    if model.is_judge or model.compares_responses:
        # a prompt that occurs twice in a batch has two groups
        return len(group.indices) != batching.group_size
    # the client cannot split a row that is too large for a request
    return len(group.indices) < CONVERSATIONS and group.characters + characters <= BYTES


def _is_compared(group: Group, results: Sequence[Result], model: ServedModel) -> bool:
    """True if the verdicts show a pair. Without verdicts, the rubric and the model's listing decide."""
    if verdicts := [verdict for result in results for verdict in result.criteria]:
        return any(verdict.disagreement is not None for verdict in verdicts)

    types = [each.get("type") if isinstance(each, dict) else None for each in _criteria(group.row.get("rubric"))]
    return "pair" in types or (model.compares_responses and (not types or None in types))


def _criteria(rubric: object) -> list[Any]:
    """Returns the criteria of a rubric in any of its forms, as plain values."""
    if rubric is None:
        return []
    try:
        value = json.loads(rubric if isinstance(rubric, str) else to_json(rubric))
    except (TypeError, ValueError, RecursionError):
        value = str(rubric)
    return value if isinstance(value, list) else [value] if value else []


def _role(message: object) -> object:
    return message.get("role") if isinstance(message, Mapping) else None


def _is_episode(row: Row, model: ServedModel) -> bool:
    """True if a length may count earlier turns of a conversation. In a group, they would be a part of the prompt."""
    if not model.parts or model.compares_responses or not isinstance(row.get("messages"), list):
        return False
    roles = list(map(_role, row["messages"][:-1]))
    return "assistant" in roles and (roles[-1] != "user" or splits_turns(model.policy_format))


def _as_group(row: Row) -> Row:
    """Rewrites a conversation that ends with a plain answer as a prompt with one response.

    The response stays a message, because a gateway removes the end token of a text.
    """
    messages = row.get("messages")
    if not isinstance(messages, list) or len(messages) < 2 or not _is_plain(messages[-1:]):
        return row
    others = {name: row[name] for name in row if name != "messages"}
    return {"prompt": messages[:-1], "responses": [messages[-1:]], **others}


def _is_plain(response: object) -> bool:
    """True for a text, and for a list of one message of the assistant that has nothing but a text."""
    if isinstance(response, list) and len(response) == 1 and isinstance(response[0], dict):
        text = response[0].get("content")
        return isinstance(text, str) and response[0] == {"role": "assistant", "content": text}
    return isinstance(response, str)
