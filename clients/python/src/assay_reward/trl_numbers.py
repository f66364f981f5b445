"""Calls the functions that give a reward its numbers, such as the results of a verifier."""

from __future__ import annotations

import inspect
import logging
import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias

from .errors import MissingScoreError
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

    def columns(self, served: ServedModel, arguments: Mapping[str, Any]) -> dict[str, list[Any]]:
        """Returns the results of each function. `arguments` are those of the trainer's call."""
        for name in self.functions.keys() - served.number_columns:
            raise ValueError(
                f"the reward reads no column {name!r}, only {sorted(served.number_columns)}: correct the name, or "
                f'add column = "{name}" to its file, under [checks.{name}] or [parts.{name}]'
            )
        return {name: self._call(name, arguments) for name in self.functions}

    def _call(self, name: str, arguments: Mapping[str, Any]) -> list[Any]:
        """A failure gives NaN. The gateway then skips a check, and refuses a reward that needs them."""
        completions = arguments["completions"]
        try:
            results = self.functions[name](**arguments)
            return [result for _, result in zip(completions, results, strict=True)]
        except Exception:
            if name not in self._failed:
                self._failed.add(name)
                log.exception("the function for %r has not returned a number for each completion", name)
            return [math.nan] * len(completions)


def unverifiable(prompts: Sequence[Any], columns: Mapping[str, Sequence[Any]], group_size: int | None) -> set[int]:
    """Returns the completions of the groups for which a column has only None.

    TRL's `accuracy_reward` says so if it cannot parse the solution. That is a fact about the prompt, so a None beside
    numbers is an error.
    """
    skipped: set[int] = set()
    for name, numbers in columns.items():
        if all(number is not None for number in numbers):
            continue
        for group in _groups(prompts, group_size):
            without = [index for index in group if numbers[index] is None]
            if without and without != group:
                raise MissingScoreError(
                    f"{name} is None for {len(without)} of the {len(group)} responses to a prompt, beside numbers for "
                    "the others: return a number for a response that fails, and None only for a whole group"
                )
            skipped.update(without)
    return skipped


def _groups(prompts: Sequence[Any], group_size: int | None) -> list[list[int]]:
    by_prompt = defaultdict(list)
    for index, prompt in enumerate(prompts):
        by_prompt[repr(prompt)].append(index)
    size = group_size or len(prompts)
    return [indices[start : start + size] for indices in by_prompt.values() for start in range(0, len(indices), size)]


def _is_plain_function(function: object) -> bool:
    return callable(function) and not inspect.iscoroutinefunction(function)
