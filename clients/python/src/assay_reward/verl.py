"""Reward function for verl: `reward.custom_reward_function.path=pkg://assay_reward.verl`.

The function connects to the gateway in the option `url`.
Without that option, it uses verl's reward model if that runs on the engine `assay`, and otherwise `ASSAY_URL`.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from typing import Any

from .columns import is_missing
from .rewards import Rewards
from .rows import Row

# verl passes these beside `reward_kwargs`
VERL_ARGUMENTS = ("reward_router_address", "reward_model_tokenizer")


async def compute_score(
    data_source: str,
    solution_str: str,
    ground_truth: Any,
    extra_info: Mapping[str, Any],
    prompt: str = "question",
    **options: Any,
) -> Any:
    """Returns a response's score.

    verl does not pass the prompt, so put the prompt into `extra_info`, as text or messages.
    The argument `prompt` names the key that holds it.
    Set `prompt` and the common trainer options in `reward.custom_reward_function.reward_kwargs`.

    A judge reads `rubric` from `extra_info`.
    `ground_truth` and the other fields of `extra_info` fill the judge's placeholders.
    For a reward of several parts, the result is a dict with `score` and each `part_NAME`, which verl logs.
    """
    rewards = _rewards(options)
    reward, parts = await rewards.of_one_with_parts(_row(rewards, solution_str, ground_truth, extra_info or {}, prompt))
    return {"score": reward, **parts} if parts else reward


def compute_score_sync(
    data_source: str,
    solution_str: str,
    ground_truth: Any,
    extra_info: Mapping[str, Any],
    prompt: str = "question",
    **options: Any,
) -> Any:
    """The same as `compute_score`, for the reward manager `remote`, which refuses coroutines."""
    rewards = _rewards(options)
    [(reward, parts)] = rewards.of_all_with_parts([_row(rewards, solution_str, ground_truth, extra_info or {}, prompt)])
    return {"score": reward, **parts} if parts else reward


def _rewards(options: Mapping[str, Any]) -> Rewards:
    given = {name: value for name, value in options.items() if name not in VERL_ARGUMENTS and value is not None}
    # only verl imports its plugin, so this function also works without verl and Ray
    engine = sys.modules.get("assay_reward.verl_engine")
    if engine and options.get("reward_router_address") and "url" not in given:
        given = engine.client_options(options["reward_router_address"]) | given
    return Rewards.cached(given)


def _row(rewards: Rewards, response: str, ground_truth: Any, columns: Row, prompt: str) -> Row:
    if is_missing(columns.get(prompt)):
        raise KeyError(
            f"extra_info has no prompt under {prompt!r}, and verl does not pass it otherwise: add it to the data's "
            "extra_info, or name its key with +reward.custom_reward_function.reward_kwargs.prompt=KEY "
            f"(extra_info has {', '.join(columns) or 'no keys'})"
        )
    return {
        "prompt": columns[prompt],
        "responses": [response],
        **rewards.row_fields({"ground_truth": ground_truth, **columns}),
    }
