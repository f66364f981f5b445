"""Withholds a response that no request can carry: it is too large, is nested too deeply, or has an infinite number.

A short message takes its place, so that the gateway still checks the prompt and scores the rest of the row. The score
of that message is discarded.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from .results import Problem, Result

STAND_IN = {"role": "assistant", "content": "..."}
# a gateway cannot parse any part of a row with a deeper response
MAX_NESTING = 126


def find_responses(fields: Mapping[str, Any]) -> list[Any]:
    """Returns the part of each conversation of a row that a policy has written or caused."""
    match _column(fields):
        case None:
            return []
        case "responses":
            return _as_list(fields["responses"])
        case "messages":
            messages = _as_list(fields["messages"])
            return [messages[_prompt_length(messages) :]]
        case name:
            return [fields[name]]


def withhold(fields: Mapping[str, Any], index: int) -> dict[str, Any]:
    """Returns the row with the stand-in for one of the parts that `find_responses` lists."""
    name = _column(fields)
    if name == "responses":
        value = _as_list(fields[name])
        value[index] = [STAND_IN]
    elif name == "messages":
        messages = _as_list(fields[name])
        value = [*messages[: _prompt_length(messages)], STAND_IN]
    else:
        value = [STAND_IN]
    return {key: value if key == name else fields[key] for key in fields}


def discard_stand_ins(
    results: Sequence[Result], withheld: Mapping[int, Problem], missing: str | float
) -> tuple[Result, ...]:
    """Returns the results of a row, in which each withheld response is `too_long` and has its substitute."""
    if missing == "lowest":
        scores = [result.score for index, result in enumerate(results) if result.ok and index not in withheld]
        substitute = min(scores, default=None)
    else:
        substitute = None if missing == "raise" else float(missing)

    found = []
    for index, result in enumerate(results):
        # an invalid stand-in shows a mistake in the set-up
        if index in withheld and result.status != "invalid":
            found.append(Result("too_long", problem=withheld[index], substitute=substitute))
        else:
            found.append(result)
    return tuple(found)


def check_nesting(response: object, depth: int = 1) -> None:
    """Raises ValueError for more levels of lists and objects than a gateway parses."""
    if not isinstance(response, (list, dict)):
        return
    if depth > MAX_NESTING:
        raise ValueError(f"it has more than {MAX_NESTING} levels")
    for value in response.values() if isinstance(response, dict) else response:
        check_nesting(value, depth + 1)


def _column(fields: Mapping[str, Any]) -> str | None:
    if "chosen" in fields:
        return None
    return next((name for name in ("responses", "response", "completion", "messages") if name in fields), None)


def _prompt_length(messages: list[Any]) -> int:
    for index, message in enumerate(messages):
        if isinstance(message, Mapping) and message.get("role") == "assistant":
            return index
    return len(messages)


def _as_list(value: object) -> list[Any]:
    return list(value) if isinstance(value, Iterable) and not isinstance(value, (str, bytes, Mapping)) else []
