"""Calls verl's `custom_reward_function` as a verifier, whose result fills the number columns of a reward."""

from __future__ import annotations

import asyncio
import inspect
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any


async def verify(function: Callable[..., Any], response: str, columns: Mapping[str, Any]) -> dict[str, Any]:
    """Calls a function as verl's own managers do. A plain number becomes `score`."""
    if missing := [name for name in ("data_source", "reward_model") if name not in columns]:
        raise KeyError(
            f"verl has passed no {' and no '.join(missing)}, so the verifier cannot run: add them to the data, and "
            "give a reward model of verl its own GPUs (reward.reward_model.enable_resource_pool=True)"
        )
    arguments = {
        "data_source": columns["data_source"],
        "solution_str": response,
        "ground_truth": columns["reward_model"]["ground_truth"],
        "extra_info": {
            **(columns.get("extra_info") or {}),
            **(columns.get("tool_extra_fields") or {}),
            "num_turns": columns.get("__num_turns__"),
            "rollout_reward_scores": columns.get("reward_scores", {}),
        },
    }
    is_async = inspect.iscoroutinefunction(function)
    result = await (function(**arguments) if is_async else asyncio.to_thread(function, **arguments))
    return dict(result) if isinstance(result, Mapping) else {"score": result}


def numbers_of(
    result: Mapping[str, Any], columns: Sequence[str], extra_info: Mapping[str, Any], removed: Collection[str] = ()
) -> dict[str, Any]:
    """Returns the columns that a result names, and its `score` as the one column that is still lacking."""
    # the gateway ignores the case of a column's name
    values = {str(key).lower(): value for key, value in result.items()}
    given = {str(key).lower() for key in extra_info}
    named = {name: result.get(name, values[name.lower()]) for name in columns if name.lower() in values}
    lacking = [name for name in columns if name not in named and name.lower() not in given]
    # a column that a restart has removed takes the score only if no other one needs it
    lacking = [name for name in lacking if name not in removed] or lacking[:1]
    if named and not (len(lacking) == 1 and "score" in result and "score" not in named):
        return named

    # Parquet fills in None where only the rows without a verifier have the column
    unfilled = lacking or [name for name in columns if extra_info.get(name, 0) is None] or columns
    if not unfilled:
        raise ValueError(
            "the reward reads no number, so the result of reward.custom_reward_function would be lost: add "
            '[parts.right] with column = "right" to the reward file, or remove the function'
        )
    if len(unfilled) > 1 or "score" not in result:
        raise ValueError(
            f"the reward reads the columns {list(unfilled)}: let the verifier return a dict with these keys"
        )
    return {**named, unfilled[0]: result["score"]}
