"""Rewards for AReaL: an async function for workflows (see `areal_workflow`), and one for AReaL's process pool."""

from __future__ import annotations

import re
from typing import Any

from .rewards import Rewards
from .rows import Messages, Row

# AReaL includes the token that ends a turn in the completion
END_OF_TURN = re.compile(r"(<\|im_end\|>|<\|eot_id\|>|<\|endoftext\|>|<end_of_turn>|<eos>|</s>)\s*$")


class Reward:
    """An `async_reward_fn` for workflows that replaces AReaL's process pool. A missing score is an error, never 0."""

    def __init__(self, **options: Any) -> None:
        """Creates the reward function.

        Args:
            options: the options of all adapters: `url`, `model`, `timeout` (600 s, after which it raises), ...
        """
        self._rewards = Rewards(options)
        self.client = self._rewards.async_client

    async def __call__(
        self,
        prompt: str,
        completions: str,
        prompt_ids: list[int],
        completion_ids: list[int],
        messages: Messages,
        **columns: Any,
    ) -> float:
        """Returns the score of a completion to the data's `messages`."""
        return await self._rewards.of_one(_row(self._rewards, messages, completions, columns))


def reward_fn(
    prompt: str, completions: str, prompt_ids: list[int], completion_ids: list[int], messages: Messages, **columns: Any
) -> float:
    """Returns the score of a completion to the data's `messages`, for AReaL's process pool.

    The pool allows 15 s for a reward, including the wait for a free worker. After four attempts it uses the reward 0,
    which this function cannot prevent. With many concurrent rollouts, use `Reward`. Its options are those in
    `ASSAY_OPTIONS`.
    """
    # raise an error before AReaL's own timeout
    rewards = Rewards.cached({}, timeout=12)
    [reward] = rewards.of_all([_row(rewards, messages, completions, columns)])
    return float(reward)


def _row(rewards: Rewards, messages: Messages, completion: str, columns: Row) -> Row:
    return {"prompt": messages, "responses": [END_OF_TURN.sub("", completion)], **rewards.row_fields(columns)}
