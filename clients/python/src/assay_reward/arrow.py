"""Removes the nulls that Arrow adds to messages and tools, as `assay score` does for Parquet.

Arrow gives each object the fields of all others in its column. A template would print them.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from .columns import TEMPLATE_FIELDS


def without_added_nulls(row: Mapping[str, Any], features: Any = None) -> dict[str, Any]:
    """Cleans a row of a table. `features` are its types in `datasets`, which show the values that are exact JSON."""
    return {
        name: _cleaned(value, _field(features, name), is_rendered=name in TEMPLATE_FIELDS)
        for name, value in row.items()
    }


def _cleaned(value: Any, feature: Any, *, is_rendered: bool) -> Any:
    if type(feature).__name__ == "Json":
        return value
    if isinstance(value, Mapping):
        is_rendered = is_rendered or "role" in value
        return {
            name: _cleaned(field, _field(feature, name), is_rendered=is_rendered)
            for name, field in value.items()
            if field is not None or not is_rendered
        }
    if _has_objects(value):
        return [_cleaned(element, getattr(feature, "feature", None), is_rendered=is_rendered) for element in value]
    return value


def _field(feature: Any, name: str) -> Any:
    return feature.get(name) if isinstance(feature, Mapping) else None


def _has_objects(value: Any) -> bool:
    """True for a list or an array, unless it has texts or numbers, such as token ids."""
    is_array = getattr(getattr(value, "dtype", None), "kind", None) == "O" and value.ndim > 0
    return (is_array or isinstance(value, list)) and len(value) > 0 and not isinstance(value[0], (str, int, float))
