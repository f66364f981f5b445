"""verifiers: `assay = verifiers.v1.reward(assay_reward.verifiers.assay)` in a `Task`, with `ASSAY_URL` set."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Mapping
from typing import Any

from .rewards import Rewards


async def assay(self: Any, trace: Any) -> float:
    """Returns the score of a rollout's messages."""
    return await _score(trace, {})


def reward_function(name: str, **options: Any) -> Callable[[Any, Any], Coroutine[Any, Any, float]]:
    """Returns a function like `assay` with this name, and with the options of all adapters."""

    async def function(self: Any, trace: Any) -> float:
        return await _score(trace, options)

    function.__name__ = name
    return function


async def _score(trace: Any, options: Mapping[str, Any]) -> float:
    messages = [message.model_dump(exclude_none=True) for message in trace.messages]
    return await Rewards.cached(options).of_one({"messages": messages})
