"""verifiers: `assay = verifiers.v1.reward(assay_reward.verifiers.assay)` in a `Task`, with `ASSAY_URL` set."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any

from .columns import find_column
from .groups import episode_row
from .rewards import COLUMN_SOURCE, Rewards


async def assay(self: Any, trace: Any) -> float:
    """Returns the score of a rollout's messages and tools. A judge reads the `rubric` of the task's data."""
    return await _score(self, trace, {})


def reward_function(name: str, **options: Any) -> Callable[[Any, Any], Coroutine[Any, Any, float]]:
    """Returns a function like `assay` with this name. `options` are the common trainer options."""

    async def function(self: Any, trace: Any) -> float:
        return await _score(self, trace, options)

    function.__name__ = name
    return function


async def _score(task: Any, trace: Any, options: Mapping[str, Any]) -> float:
    rewards = Rewards.cached(options)

    data: Any = getattr(task, "data", None)
    # `dir` lacks the fields that the class of the data does not declare
    names = set(filter(rewards.is_rubric_column, [*dir(data), *(getattr(data, "model_extra", None) or ())]))
    columns = data.model_dump(include=names) if names else {}
    columns["tools"] = _dump(getattr(trace, "tools", None) or ()) or None
    source = {COLUMN_SOURCE: lambda name: getattr(data, name, find_column(columns, name))}
    episode = episode_row(_dump(trace.messages), getattr(trace, "num_turns", None))
    return await rewards.of_one({**episode, **rewards.row_fields(columns), **source})


def _dump(models: Iterable[Any]) -> list[Any]:
    return [model.model_dump(exclude_none=True) for model in models]
