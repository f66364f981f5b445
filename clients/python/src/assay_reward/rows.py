"""Input rows, in the format of `assay score`, and their encoding for requests."""

from __future__ import annotations

import inspect
import json
import math
import numbers
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence, Sized
from dataclasses import dataclass, field, replace
from typing import Any, TypeAlias, cast

from .arrow import without_added_nulls
from .column_names import ALIASES
from .columns import (
    CONVERSATION_FIELDS,
    FIELDS,
    conversation_columns,
    find_column,
    find_column_in_any_case,
    is_missing,
    rubric_columns,
    select,
)
from .pandas_floats import check_floats
from .results import Problem
from .withheld import STAND_IN, check_nesting, find_responses, withhold

Messages: TypeAlias = Sequence[Mapping[str, Any]]
"""Messages in order, each with `role` and `content`."""

Tools: TypeAlias = Sequence[Mapping[str, Any]] | str
"""The JSON schemas of the tools that the assistant may call, or the JSON text of this list."""

Documents: TypeAlias = Sequence[Mapping[str, Any]] | str
"""Documents for templates that render them, or the JSON text of this list."""

Rubric: TypeAlias = Sequence[str | Mapping[str, Any]] | str
"""The criteria of a judge: a list of criteria, the JSON text of such a list, or the text of one criterion.
A criterion in a list is a text, or a mapping with `text`, `weight` and `name`."""

Row: TypeAlias = Mapping[str, Any]
"""One input row: a mapping with one of these sets of keys.

- `messages`
- `prompt`, and `responses` or `response`
- `prompt`, `chosen` and `rejected`
- `prompt` and `completion`, as TRL logs them
- the keys of a row in verl's dumps
- `text`
- `input_ids`

Any row may have `step_positions`: token counts after which a score is also read.
`tools`, `documents` and `chat_template_kwargs` go to the chat template. Only a judge reads `rubric`.
The other row formats and column names that `assay score` reads work too.
Unknown keys, and keys with the value None or NaN, are ignored."""

# the numbers of a criterion, and of its options and levels
RUBRIC_NUMBERS = ("weight", "points", "value")
# in a row these list messages or token ids, and in a batch texts or lists
LIST_FIELDS = (*ALIASES["messages"], *ALIASES["prompt"], *ALIASES["chosen"], *ALIASES["input_ids"])
LONE_SURROGATE = re.compile(r"[\ud800-\udfff]")
PLACEHOLDER = re.compile(r"\{ *(\w[\w .-]*?) *\}")
# the key under which a reward function puts the format of the policy's tokenizer into a row
TOKENIZER_FORMAT = "_tokenizer_format"


@dataclass(frozen=True, slots=True)
class Encoded:
    """A row as JSON for a request, or the reason why it cannot be encoded."""

    body: bytes
    conversations: int
    """The expected number of conversations; the gateway's response has the actual one."""
    problem: Problem | None = None
    is_group: bool = False
    """True if the row has `responses`."""
    needs_judge: bool = False
    """True if the rubric was an argument, and not a column that a reward model may ignore."""
    rubric_problem: Problem | None = None
    """The reason why a judge must not score the row. `body` then has no rubric, and suits other models."""
    unsent: Row = field(default_factory=dict, compare=False)
    """The columns that are not in `body`. A judge may read some of them."""
    placeholders: frozenset[str] = frozenset()
    """The columns that the rubric names."""
    withheld: Mapping[int, Problem] = field(default_factory=dict, compare=False)
    """The conversations whose responses are not in `body`, with the reasons."""
    tokenizer_format: str | None = None
    """The `policy_format` that a reward function has found for this row."""

    def without_longest_response(self, problem: Problem) -> Encoded | None:
        """Withholds a response of a row that is too large; None if most of the row is something else."""
        fields = json.loads(self.body)
        sizes = [len(to_json(response).encode()) for response in find_responses(fields)]
        if 2 * sum(sizes) < len(self.body) or max(sizes) <= len(to_json([STAND_IN])):
            return None
        index = sizes.index(max(sizes))
        body = to_json(withhold(fields, index)).encode(errors="backslashreplace")
        return replace(self, body=body, withheld={**self.withheld, index: problem})

    def with_columns(self, of_judge: Iterable[str], of_numbers: Iterable[str] = ()) -> Encoded:
        """Adds the columns that the rubric and the judge's file read, and those with the numbers of the reward."""
        found = {name: find_column(self.unsent, name) for name in sorted({*self.placeholders, *of_judge})}
        found |= {name: find_column_in_any_case(self.unsent, name) for name in of_numbers}
        metadata = {name: value for name, value in found.items() if value is not None and _is_json(value)}
        if not metadata:
            return self
        return replace(
            self, body=to_json(json.loads(self.body) | {"metadata": metadata}).encode(errors="backslashreplace")
        )


def records(rows: Any) -> Iterable[Row]:
    """Returns the rows of an iterable, or those of a table, which would yield its columns."""
    if hasattr(rows, "itertuples"):  # pandas
        check_floats(_raw_pandas_rows(rows))
        return _pandas_rows(rows)
    if (table := _table_rows(rows)) is not None:
        features = getattr(getattr(rows, "formatter", rows), "features", None)
        return (without_added_nulls(row, features) for row in table)
    if isinstance(rows, (Mapping, str, bytes)):
        raise TypeError(
            f"score_many() takes many rows, not one {type(rows).__name__}: "
            "pass a list of rows, or columns of equal length"
        )
    return cast(Iterable[Row], rows)


def _table_rows(table: Any) -> Any:
    """Returns the rows of a batch or a table; None for anything else."""
    if isinstance(table, Mapping) and _is_batch(table):
        return (dict(zip(table, values, strict=True)) for values in zip(*table.values(), strict=True))
    if hasattr(table, "iter_rows"):  # Polars yields tuples by default, and Ray Data has no such choice
        has_choice = "named" in inspect.signature(table.iter_rows).parameters
        return table.iter_rows(named=True) if has_choice else table.iter_rows()
    if hasattr(table, "to_pylist"):  # Arrow
        return table.to_pylist()
    return table if hasattr(table, "features") else None  # datasets


def _raw_pandas_rows(frame: Any) -> Iterator[dict[str, Any]]:
    for values in frame.itertuples(index=False, name=None):
        yield dict(zip(frame.columns, values, strict=True))


def _pandas_rows(frame: Any) -> Iterator[Row]:
    arrow_columns = {name for name, dtype in frame.dtypes.items() if hasattr(dtype, "pyarrow_dtype")}
    for row in _raw_pandas_rows(frame):
        # Arrow's lists become arrays. Other lists are the caller's own, with nulls that are meant.
        of_arrow = {name: value for name, value in row.items() if name in arrow_columns or hasattr(value, "dtype")}
        yield row | without_added_nulls(of_arrow)


def _is_batch(columns: Mapping[Any, Any]) -> bool:
    """True for columns of equal length, and false for one row whose values are all lists."""
    if not all(_is_list(column) for column in columns.values()) or len(set(map(len, columns.values()))) != 1:
        return False
    firsts = {name: next(iter(column), None) for name, column in select(columns, LIST_FIELDS).items()}
    has_ids = any(isinstance(first, numbers.Integral) for first in select(firsts, ALIASES["input_ids"]).values())
    return not has_ids and not any(isinstance(first, Mapping) for first in firsts.values())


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

    columns = dict(columns)
    needs_judge = not is_missing(rubric)
    fields = conversation_columns(columns) | ({"rubric": rubric} if needs_judge else rubric_columns(columns))
    # a column with other objects has one of the further names by chance
    fields = {name: value for name, value in fields.items() if name in FIELDS or _is_json(value)}
    rubric_problem = _invalid_rubric(fields["rubric"]) if "rubric" in fields else None
    if rubric_problem:
        fields.pop("rubric", None)

    is_group = "responses" in fields
    is_ranking = "query" in fields and not fields.keys() & CONVERSATION_FIELDS
    responses = fields.get("documents" if is_ranking else "responses")
    conversations = _length(responses) or 1 + ("chosen" in fields and "rejected" in fields)
    try:
        body, withheld = _body(fields)
    except (TypeError, ValueError, RecursionError) as error:
        problem = Problem("wrong_type", "", f"the row cannot be written as JSON: {error}")
        return Encoded(b"", conversations, problem, is_group=is_group)
    return Encoded(
        body,
        conversations,
        None,
        is_group,
        needs_judge,
        rubric_problem,
        unsent={name: value for name, value in columns.items() if name not in fields},
        placeholders=placeholders(fields.get("rubric")),
        withheld=withheld,
        tokenizer_format=columns.get(TOKENIZER_FORMAT),
    )


def _body(fields: Row) -> tuple[bytes, dict[int, Problem]]:
    """Writes a row. Withholds the responses that a gateway could not parse, and returns the reasons."""
    withheld = {}
    has_broken_character = False
    for index, response in enumerate(find_responses(fields)):
        try:
            check_nesting(response)
            (response if isinstance(response, str) else to_json(response)).encode()
        except UnicodeEncodeError:
            has_broken_character = True
        except (ValueError, RecursionError) as error:
            withheld[index] = Problem("too_long", "", f"the response exceeds the limits of JSON: {error}")
            fields = withhold(fields, index)

    text = to_json(fields)
    if has_broken_character:
        # a tokenizer decodes half of a character in the same way
        text = LONE_SURROGATE.sub("\ufffd", text)
    return text.encode(), withheld


def placeholders(rubric: object) -> frozenset[str]:
    """Returns the columns that a rubric names, as in `{{ reference }}`."""
    return frozenset(PLACEHOLDER.findall(to_json(rubric)) if rubric is not None and _is_json(rubric) else ())


def to_json(value: object) -> str:
    """Writes JSON. NaN is a missing value and becomes null."""
    options: dict[str, Any] = {"ensure_ascii": False, "separators": (",", ":"), "default": _plain}
    try:
        return json.dumps(value, allow_nan=False, **options)
    except ValueError:
        text = json.dumps(value, **options)
        value = json.loads(text, parse_constant=lambda name: None if name == "NaN" else float(name))
        return json.dumps(value, allow_nan=False, **options)


def _is_json(value: object) -> bool:
    try:
        to_json(value)
    except (TypeError, ValueError, RecursionError):
        return False
    return True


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
    return len(value) if _is_list(value) else 0


def _is_list(value: object) -> bool:
    return isinstance(value, Sized) and not isinstance(value, (str, bytes, Mapping)) and getattr(value, "ndim", 1) > 0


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
