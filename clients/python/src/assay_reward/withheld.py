"""Withholds a response that no request can carry: one that is too large, is nested too deeply, or is not valid Unicode.

An invalid message takes its place. So the gateway scores the rest of the row, and chooses and counts the substitute as
for any other bad response.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

STAND_IN = {"role": "assistant", "content": 0}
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
