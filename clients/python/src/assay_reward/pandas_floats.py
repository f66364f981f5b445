"""Finds the integers of tools and calls that pandas may have turned into floats.

pandas does so to a nested field of Arrow that any row lacks, and keeps no record of its type. A template would print
12.0 for 12.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, TypeAlias

from .columns import TEMPLATE_FIELDS, conversation_columns, is_missing

log = logging.getLogger("assay_reward")

FieldPath: TypeAlias = tuple[str, ...]

ARGUMENT_FIELDS = frozenset(("arguments", "args", "input"))
ADVICE = (
    "pass the Arrow table or the data set itself, or keep its types with read_parquet(dtype_backend='pyarrow') or "
    "to_pandas(types_mapper=pandas.ArrowDtype)"
)


def check_floats(rows: Iterable[Mapping[str, Any]]) -> None:
    """Raises ValueError for a field with gaps whose floats are all whole. Warns of such a field without gaps."""
    whole: set[FieldPath] = set()
    fractional: set[FieldPath] = set()
    with_gaps: set[FieldPath] = set()
    for row in rows:
        for path, value in _converted_values(conversation_columns(row), (), is_in_array=False):
            if is_missing(value):
                with_gaps.add(path)
            elif isinstance(value, float):
                (whole if value.is_integer() else fractional).add(path)

    for path in sorted(whole - fractional):
        message = f"pandas may have turned the integers of {'.'.join(path)} into floats, which changes scores: {ADVICE}"
        if path in with_gaps:
            raise ValueError(message)
        # the gap may be in another part of the table
        log.warning("%s", message)


def _converted_values(value: Any, path: FieldPath, *, is_in_array: bool) -> Iterator[tuple[FieldPath, Any]]:
    """Yields the values that a template prints, within the arrays that pandas makes of Arrow's lists."""
    if isinstance(value, Mapping):
        for name, field in value.items():
            yield from _converted_values(field, (*path, str(name)), is_in_array=is_in_array)
    elif getattr(getattr(value, "dtype", None), "kind", None) in ("O", "f") and value.ndim > 0:
        for element in value:
            yield from _converted_values(element, (*path[:-1], f"{path[-1]}[]"), is_in_array=True)
    elif is_in_array and (path[0].removesuffix("[]") in TEMPLATE_FIELDS or ARGUMENT_FIELDS.intersection(path[1:])):
        yield path, value
