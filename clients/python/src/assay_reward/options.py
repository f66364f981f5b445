"""The options that a single call can set, in place of those of its client."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, Literal, TypedDict, get_args, get_type_hints

Truncation = Literal["none", "left", "right"]
SystemMessage = Literal["refuse", "join", "drop"]
Reasoning = Literal["keep", "drop"]
UnreadAction = Literal["warn", "refuse"]
GuessAction = Literal["warn", "refuse"]
RubricLines = Literal["criteria", "text"]


class CallOptions(TypedDict, total=False):
    """The options of a call. `Client` describes them."""

    policy_format: str
    strict_special_tokens: bool
    guesses: GuessAction
    rubric_lines: RubricLines
    truncation: Truncation
    system_message: SystemMessage
    reasoning: Reasoning
    unread: UnreadAction
    missing: Literal["raise", "lowest"] | float


OPTION_TYPES = get_type_hints(CallOptions)


def find_options(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options among arguments that may also be columns.

    The value decides: `reasoning="drop"` is an option, and a response's reasoning under that name is a column.
    """
    return {name: value for name, value in arguments.items() if name in OPTION_TYPES and not _expected(name, value)}


def check_options(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that are set. Raises TypeError for an unknown name, and ValueError for a wrong value."""
    for name, value in options.items():
        if name not in OPTION_TYPES:
            raise TypeError(f"{name} is not an option of a call: these are {', '.join(OPTION_TYPES)}")
        if value is not None and (expected := _expected(name, value)):
            raise ValueError(f"{name} is {value!r}, but must be {expected}")
    return {name: value for name, value in options.items() if value is not None}


def is_number(value: object) -> bool:
    """True for a finite number."""
    return isinstance(value, (int, float)) and not isinstance(value, bool) and math.isfinite(value)


def _expected(name: str, value: object) -> str | None:
    """Describes the values of an option; None if `value` is one of them."""
    text = value if isinstance(value, str) else None
    match name:
        case "policy_format":
            # the gateway knows the formats
            return None if text else "the name of a format, such as 'chatml' or 'literal'"
        case "strict_special_tokens":
            return None if isinstance(value, bool) else "True or False"
        case "missing":
            return None if is_number(value) or text in ("raise", "lowest") else "'lowest', 'raise' or a number"
        case _:
            choices = get_args(OPTION_TYPES[name])
            return None if text in choices else f"one of {', '.join(map(repr, choices))}"
