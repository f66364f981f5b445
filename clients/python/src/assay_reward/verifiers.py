"""verifiers: `assay = verifiers.v1.reward(assay_reward.verifiers.assay)` in a `Task`, with `ASSAY_URL` set."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from .rewards import Rewards, row_fields


async def assay(self: Any, trace: Any) -> float:
    """Returns the score of a rollout's messages. A judge reads the `rubric` of the task's data."""
    return await _score(self, trace, {})


def reward_function(name: str, **options: Any) -> Callable[[Any, Any], Coroutine[Any, Any, float]]:
    """Returns a function like `assay` with this name, and with the options of all adapters."""

    async def function(self: Any, trace: Any) -> float:
        return await _score(self, trace, options)

    function.__name__ = name
    return function


async def _score(task: Any, trace: Any, options: Mapping[str, Any]) -> float:
    messages = [message.model_dump(exclude_none=True) for message in trace.messages]
    data = getattr(task, "data", None)
    columns = data.model_dump(include={"rubric"}) if data is not None and hasattr(data, "rubric") else {}
    return await Rewards.cached(options).of_one({"messages": messages, **row_fields(columns)})
