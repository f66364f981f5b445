"""Input rows, in the format of `assay score`, and their encoding for requests."""

from __future__ import annotations

import json
import math
import numbers
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeAlias, cast

from .results import Problem

Messages: TypeAlias = Sequence[Mapping[str, Any]]
"""Messages in order, each with `role` and `content`."""

Tools: TypeAlias = Sequence[Mapping[str, Any]] | str
"""The JSON schemas of the tools that the assistant may call, or the JSON text of this list."""

Documents: TypeAlias = Sequence[Mapping[str, Any]] | str
"""Documents for templates that render them, or the JSON text of this list."""

Rubric: TypeAlias = Sequence[str | Mapping[str, Any]] | str
"""The criteria of a judge: texts, or mappings with `text`, `weight` and `name`; one criterion; or the JSON text of a
list."""

Row: TypeAlias = Mapping[str, Any]
"""One of `{"messages"}`, `{"prompt", "responses"}`, `{"prompt", "response"}`, `{"prompt", "chosen", "rejected"}`,
`{"prompt", "completion"}` as TRL logs it, a row of verl's dumps, `{"text"}`, `{"input_ids"}`.
Each may have `step_positions`: numbers of tokens after which scores are also read.
`tools`, `documents` and `chat_template_kwargs` go to the chat template. Only a judge reads `rubric`. Other keys, and
keys with the value None or NaN, are ignored. A judge refuses a row with `rubrics` or `Rubric` in place of `rubric`."""

CONVERSATION_FIELDS = ("messages", "prompt", "responses", "response", "chosen", "rejected", "text", "input_ids")
# A gateway that cannot pass these to the template refuses the row.
TEMPLATE_FIELDS = ("tools", "documents", "chat_template_kwargs")
# The mask is sent so that the gateway refuses padding, which it would otherwise score.
FIELDS = (*CONVERSATION_FIELDS, *TEMPLATE_FIELDS, "step_positions", "attention_mask", "rubric")
# the numbers of a criterion, and of its options and levels
RUBRIC_NUMBERS = ("weight", "points", "value")
# These identify a rollout that verl has dumped.
VERL_FIELDS = ("input", "output", "score", "step")
# the first marker of the common chat templates, after any start tokens
RENDERED = re.compile(
    r"(\s|<bos>|<s>|<\|begin_of_text\|>)*(<\|im_start\|>|<\|start_header_id\|>|<start_of_turn>|\[INST\]|\[SYSTEM_PROMPT\])"
)


@dataclass(frozen=True, slots=True)
class Encoded:
    """A row as JSON for a request, or the reason why it cannot be encoded."""

    body: bytes
    conversations: int
    """The expected number of conversations; the gateway's response has the actual one."""
    problem: Problem | None = None
    steps: int = 0
    """The number of `step_positions`."""
    is_group: bool = False
    """True if the row has `responses`."""
    has_rendered_prompt: bool = False
    needs_judge: bool = False
    """True if the rubric was an argument, and not a column that a reward model may ignore."""
    rubric_problem: Problem | None = None
    """The reason why a judge must not score the row. `body` then has no rubric, and suits other models."""


def records(rows: Any) -> Iterable[Row]:
    """Returns the rows of an iterable, or those of a table, which would yield its columns."""
    if isinstance(rows, (Mapping, str, bytes)):
        raise TypeError(f"score_many() takes many rows, not one {type(rows).__name__}: pass a list of rows")
    if hasattr(rows, "itertuples"):  # pandas
        return (dict(zip(rows.columns, row, strict=True)) for row in rows.itertuples(index=False, name=None))
    if hasattr(rows, "iter_rows"):  # Polars
        rows = rows.iter_rows(named=True)
    elif hasattr(rows, "to_pylist"):  # Arrow
        rows = rows.to_pylist()
    return cast(Iterable[Row], rows)


def encode(row: object, rubric: Rubric | None = None) -> Encoded:
    """Encodes a row as JSON in UTF-8, without unknown keys and missing values. Arrays and tensors become lists.

    `rubric` replaces the row's own.
    """
    columns: Any = row._asdict() if hasattr(row, "_asdict") else row
    # a row of pandas is not a Mapping
    if not (hasattr(columns, "keys") and hasattr(columns, "get")):
        found = "None" if row is None else f"of type {type(row).__name__}"
        message = f'the row is {found}: pass a mapping, such as {{"messages": [...]}}'
        return Encoded(b"", 1, Problem("wrong_type", "", message))
    needs_judge = not is_missing(rubric)
    fields = _fields(columns) | ({"rubric": rubric} if needs_judge else {})
    rubric_problem = _invalid_rubric(fields["rubric"]) if "rubric" in fields else _misnamed_rubric(columns)
    if rubric_problem:
        fields.pop("rubric", None)

    is_group = "responses" in fields
    conversations = _length(fields.get("responses")) or 1 + ("chosen" in fields and "rejected" in fields)
    try:
        body = to_json(fields).encode()
    except (TypeError, ValueError, RecursionError) as error:
        problem = Problem("wrong_type", "", f"the row cannot be written as JSON: {error}")
        return Encoded(b"", conversations, problem, is_group=is_group)
    steps = _length(fields.get("step_positions"))
    has_rendered_prompt = is_rendered(fields.get("prompt"))
    return Encoded(body, conversations, None, steps, is_group, has_rendered_prompt, needs_judge, rubric_problem)


def is_rubric_name(name: object) -> bool:
    """True for `rubric`, and for the names of columns that were probably meant as it."""
    return isinstance(name, str) and name.lower() in ("rubric", "rubrics")


def is_rendered(prompt: object) -> bool:
    """True for a text that a chat template has rendered."""
    return isinstance(prompt, str) and RENDERED.match(prompt) is not None


def is_missing(value: object) -> bool:
    """True for None, and for the values that pandas has in its place."""
    return value is None or (isinstance(value, numbers.Real) and math.isnan(value)) or type(value).__name__ == "NAType"


def to_json(value: object) -> str:
    """Writes JSON. NaN is a missing value and becomes null."""
    options: dict[str, Any] = {"ensure_ascii": False, "separators": (",", ":"), "default": _plain}
    try:
        return json.dumps(value, allow_nan=False, **options)
    except ValueError:
        text = json.dumps(value, **options)
        value = json.loads(text, parse_constant=lambda name: None if name == "NaN" else float(name))
        return json.dumps(value, allow_nan=False, **options)


def _fields(columns: Any) -> dict[str, Any]:
    """Returns the columns that a gateway reads."""
    fields = {name: columns[name] for name in FIELDS if not is_missing(columns.get(name))}
    if not fields.keys() & {"responses", "response"} and not is_missing(columns.get("completion")):
        fields["completion"] = columns["completion"]
    if not fields.keys() & {*CONVERSATION_FIELDS, "completion"} and set(VERL_FIELDS) <= set(columns.keys()):
        fields |= {name: columns[name] for name in VERL_FIELDS}
    return fields


def _misnamed_rubric(columns: Any) -> Problem | None:
    """Returns the problem of a row whose rubric has another name. A judge would use its own criteria instead."""
    for name in filter(is_rubric_name, columns.keys()):
        if not is_missing(columns[name]):
            advice = f"rename it to 'rubric', or give a reward function the option rubric_column={name!r}"
            return Problem("bad_request", "rubric", f"the row has none, and its column {name!r} is not read: {advice}")
    return None


def _invalid_rubric(rubric: object) -> Problem | None:
    """Returns the problem of a rubric that JSON cannot express. A weight of NaN would become null, and so 1."""

    def with_nan(value: Any) -> object:
        return float(value) if isinstance(value, numbers.Real) else _plain(value)

    try:
        for path, number in _rubric_numbers(json.loads(json.dumps(rubric, default=with_nan)), "rubric"):
            if not math.isfinite(number):
                return Problem("bad_request", path, f"{number} is not a finite number: give one, or omit the field")
        to_json(rubric).encode()
    except (TypeError, ValueError, RecursionError) as error:
        return Problem("wrong_type", "rubric", f"it cannot be written as JSON: {error}")
    return None


def _rubric_numbers(value: object, path: str) -> Iterator[tuple[str, float]]:
    """Yields the weights and values in a part of a rubric, with their paths."""
    if isinstance(value, list):
        for index, entry in enumerate(value):
            yield from _rubric_numbers(entry, f"{path}[{index}]")
    elif isinstance(value, dict):
        for name, entry in value.items():
            if name in RUBRIC_NUMBERS and isinstance(entry, float):
                yield f"{path}.{name}", entry
            yield from _rubric_numbers(entry, f"{path}.{name}")


def _length(value: Any) -> int:
    """Returns the length of a list or an array, and 0 for other values."""
    try:
        return 0 if isinstance(value, (str, bytes, Mapping)) else len(value)
    except TypeError:
        return 0


def _plain(value: Any) -> object:
    """Converts values of numpy, torch, pandas, Polars and Arrow to lists and numbers."""
    if is_missing(value):
        return None
    for method in ("tolist", "to_list", "to_pylist", "as_py"):
        if hasattr(value, method):
            return getattr(value, method)()
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, Sequence) and not isinstance(value, (bytes, bytearray)):
        return list(value)
    raise TypeError(f"{type(value).__name__} is neither text, a number, a list nor a mapping")
