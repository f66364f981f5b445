"""Calls the functions that give a reward its numbers, such as the results of a verifier."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias

from .columns import finite_number
from .groups import ServedModel

log = logging.getLogger("assay_reward")

NumberFunctions: TypeAlias = Mapping[str, Callable[..., Sequence[Any]]]
"""Functions with the arguments and the result of TRL's reward functions, by the name of their column."""


class Numbers:
    """The functions of one reward function."""

    def __init__(self, functions: NumberFunctions) -> None:
        if not isinstance(functions, Mapping) or not all(map(_is_plain_function, functions.values())):
            raise TypeError('numbers maps columns to functions that are not async: write numbers={"right": is_right}')
        self.functions = dict(functions)
        self._failed: set[str] = set()

    def columns(self, served: ServedModel, arguments: Mapping[str, Any]) -> dict[str, list[float | None]]:
        """Returns the results of each function. `arguments` are those of the trainer's call."""
        for name in self.functions.keys() - served.number_columns:
            raise ValueError(
                f"the reward reads no column {name!r}, only {sorted(served.number_columns)}: correct the name, or "
                f'add column = "{name}" to its file, under [checks.{name}] or [parts.{name}]'
            )
        return {name: self._call(name, arguments) for name in self.functions}

    def _call(self, name: str, arguments: Mapping[str, Any]) -> list[float | None]:
        """A failure gives no numbers. The gateway then skips a check, and refuses a reward that needs them."""
        completions = arguments["completions"]
        try:
            results = self.functions[name](**arguments)
            return [finite_number(result) for _, result in zip(completions, results, strict=True)]
        except Exception:
            if name not in self._failed:
                self._failed.add(name)
                log.exception("the function for %r has not returned a number for each completion", name)
            return [None] * len(completions)


def _is_plain_function(function: object) -> bool:
    return callable(function) and not inspect.iscoroutinefunction(function)
