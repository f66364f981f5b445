"""Selects the columns of a row that a gateway reads or reports as unread. Their values are sent as they are."""

from __future__ import annotations

import json
import math
import numbers
from collections.abc import Collection, Iterator, Mapping, Sized
from typing import Any

from .column_names import ALIASES, LAYOUT_COLUMNS, RUBRIC_HOLDERS

# Letter case does not count in the names of columns.
CONVERSATION_FIELDS = ("messages", "prompt", "responses", "response", "chosen", "rejected", "text", "input_ids")
# A gateway that cannot pass these to the template refuses the row.
TEMPLATE_FIELDS = ("tools", "documents", "chat_template_kwargs")
# The mask is sent so that the gateway refuses padding, which it would otherwise score.
FIELDS = (*CONVERSATION_FIELDS, *TEMPLATE_FIELDS, "step_positions", "attention_mask", "rubric")
# parts of a rubric that a gateway only names as unread
UNREAD_RUBRIC_FIELDS = ALIASES["requirements"]
SYSTEM_FIELDS = ALIASES["system"]
HISTORY_FIELDS = ALIASES["history"] + ALIASES["chat_history"]
MEDIA_FIELDS = ALIASES["images"]
RUBRIC_FIELDS = ALIASES["rubric"]
WEIGHT_FIELDS = ALIASES["weight"]
JUDGE_FIELDS = (*RUBRIC_FIELDS, *WEIGHT_FIELDS, *UNREAD_RUBRIC_FIELDS)
# verl's number of turns. A gateway does not split a response into more.
TURNS_FIELD = "__num_turns__"
# sent as they are; NeMo Gym's layout holds beside any other column
SENT_FIELDS = (
    *(name for standard in ALIASES if standard not in ("rubric", "weight", "images") for name in ALIASES[standard]),
    "responses_create_params",
    TURNS_FIELD,
)
# read only in a row without `messages` and `prompt`, such as those of Alpaca and of verl's dumps
LAYOUT_FIELDS = frozenset(LAYOUT_COLUMNS).difference(FIELDS)
KNOWN_FIELDS: frozenset[str] = frozenset().union(*ALIASES.values(), LAYOUT_COLUMNS, RUBRIC_HOLDERS)


def is_missing(value: object) -> bool:
    """True for None, and for the values that pandas has in its place."""
    return value is None or (isinstance(value, numbers.Real) and math.isnan(value)) or type(value).__name__ == "NAType"


def finite_number(value: Any) -> float | None:
    """Returns a number, a truth value or a scalar tensor as a float; None for anything else."""
    try:
        number = float(value)
    except (TypeError, ValueError, OverflowError):
        return None
    return number if math.isfinite(number) else None


def select(columns: Mapping[Any, Any], names: Collection[str]) -> dict[str, Any]:
    """Returns the columns with these names that have a value, in the order of the names."""
    spellings = {str(key).lower(): key for key in columns if str(key).lower() in names and not is_missing(columns[key])}
    if not spellings:
        return {}
    present = [name for name in names if name in spellings]
    return {name: columns[spellings[name] if is_missing(columns.get(name)) else name] for name in present}


def conversation_columns(columns: Mapping[Any, Any]) -> dict[str, Any]:
    """Returns all that a gateway needs of a row, except for its rubric."""
    fields = select(columns, SENT_FIELDS)
    if not fields.keys() & {"messages", "prompt"}:
        fields |= {str(key): columns[key] for key in columns if str(key).lower() in LAYOUT_FIELDS}
    return fields | media_flags(columns)


def media_flags(columns: Mapping[Any, Any]) -> dict[str, bool]:
    """Returns a flag in place of each column of images or other media, which no model reads."""
    return {name: True for name, value in select(columns, MEDIA_FIELDS).items() if not _is_empty(value)}


def unplaced_context(columns: Mapping[Any, Any]) -> dict[str, Any]:
    """Returns the system text and the history of a trainer's data, under names that a gateway does not read.

    The policy has seen only its prompt. The gateway names them as unread, unless that prompt repeats them.
    """
    aliases = {"instructions": SYSTEM_FIELDS, "chat_history": HISTORY_FIELDS}
    return {name: value for name in aliases for value in select(columns, aliases[name]).values()}


def rubric_columns(columns: Mapping[Any, Any]) -> dict[str, Any]:
    """Returns the rubrics of a row and their weights. The first is named `rubric`."""
    if not select(columns, RUBRIC_FIELDS + RUBRIC_HOLDERS):
        return {}
    sources = [source for source in _with_holders(columns, depth=2) if _filled_rubrics(source)]
    if not sources:
        return select(columns, RUBRIC_FIELDS)
    rubrics = [rubric for source in sources for rubric in _filled_rubrics(source)]
    return dict(zip(RUBRIC_FIELDS, rubrics, strict=False)) | select(sources[0], WEIGHT_FIELDS)


def _filled_rubrics(columns: Mapping[Any, Any]) -> list[Any]:
    return [rubric for rubric in select(columns, RUBRIC_FIELDS).values() if not _is_empty(rubric)]


def find_column(columns: Mapping[Any, Any], name: str) -> Any:
    """Returns the value of a column, or of that field in an object such as `metadata`; None if there is none."""
    for source in _with_holders(columns, depth=1):
        if not is_missing(source.get(name)):
            return source[name]
    return None


def find_column_in_any_case(columns: Mapping[Any, Any], name: str) -> Any:
    """Does the same for a column whose name may have another letter case."""
    if (exact := find_column(columns, name)) is not None:
        return exact
    sources = _with_holders(columns, depth=1)
    return next((value for source in sources for value in select(source, [name.lower()]).values()), None)


def column_at(columns: Mapping[Any, Any], path: str) -> Any:
    """Returns a column, or a field in it, as in `reward_model.rubrics`. Raises KeyError if there is none."""
    if path in columns or "." not in path:
        return columns[path]
    name, _, rest = path.partition(".")
    return None if is_missing(columns[name]) else column_at(_as_mapping(columns[name]), rest)


def _with_holders(columns: Mapping[Any, Any], depth: int) -> Iterator[Mapping[Any, Any]]:
    """Yields a row, and then its objects such as `metadata`, down to a number of levels."""
    yield columns
    if depth:
        for holder in select(columns, RUBRIC_HOLDERS).values():
            yield from _with_holders(_as_mapping(holder), depth - 1)


def _is_empty(value: object) -> bool:
    if isinstance(value, str):
        return not value.strip("[] ")
    return value is False or (isinstance(value, Sized) and getattr(value, "ndim", 1) > 0 and len(value) == 0)


def _as_mapping(value: object) -> Mapping[Any, Any]:
    """Returns the fields of an object or of its JSON text, and none for any other value."""
    if isinstance(value, str) and value.startswith("{"):
        try:
            value = json.loads(value)
        except (ValueError, RecursionError):
            return {}
    return value if isinstance(value, Mapping) else {}
