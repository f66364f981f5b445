"""Rewards for AReaL: an async function for workflows (see `areal_workflow`), and one for AReaL's process pool."""

from __future__ import annotations

import functools
import inspect
import re
from collections.abc import Callable, Sequence
from typing import Any, TypeVar, cast

from .options import call_options
from .policy import Policy
from .rewards import Rewards
from .rows import Messages, Row

Function = TypeVar("Function", bound=Callable[..., Any])

# the forms of end tokens, for a function that does not have the policy's tokenizer
END_OF_TURN = re.compile(r"([<\[][|\uff5c][\w▁]{2,}[|\uff5c][>\]]|<end_of_turn>|<turn\|>|<(seed:)?eos>|</s>)\s*$")


def _positions_win(function: Function) -> Function:
    """Ignores a keyword whose parameter is passed by position, such as a column `prompt` of the data.

    The parameters cannot be positional-only, because AReaL's vision workflow passes them by name.
    """
    names = list(inspect.signature(function).parameters)

    def call(*arguments: Any, **columns: Any) -> Any:
        passed = names[: len(arguments)]
        return function(*arguments, **{name: columns[name] for name in columns if name not in passed})

    async def call_async(*arguments: Any, **columns: Any) -> Any:
        return await call(*arguments, **columns)

    return cast(Function, functools.wraps(function)(call_async if inspect.iscoroutinefunction(function) else call))


class Reward:
    """An `async_reward_fn` for workflows, which needs no process pool. By default a missing score is an error."""

    def __init__(self, *, tokenizer: Any = None, **options: Any) -> None:
        """Creates the reward function.

        Args:
            tokenizer: the policy's tokenizer, used to remove the end token from a completion. With neither a tokenizer
                nor `policy_format`, the function removes text that looks like an end token, such as `<|im_end|>`.
            options: the common trainer options, such as `url`, `model` and `timeout`.
        """
        self.tokenizer = tokenizer
        self._rewards = Rewards(options)
        self.client = self._rewards.async_client

    @_positions_win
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
        await self._rewards.fetch_served()
        completions = self._rewards.served.prefill_of(prompt) + completions
        response = _response(completions, completion_ids, self._rewards.policy_format(columns), self.tokenizer)
        return await self._rewards.of_one(_row(self._rewards, messages, response, columns), **call_options(columns))


@_positions_win
def reward_fn(
    prompt: str, completions: str, prompt_ids: list[int], completion_ids: list[int], messages: Messages, **columns: Any
) -> float:
    """Returns the score of a completion to the data's `messages`, for AReaL's process pool.

    The pool allows 15 s for a reward, including the wait for a free worker. After four attempts it uses the reward 0,
    which this function cannot prevent. With many concurrent rollouts, use `Reward`.

    `reward_fn` reads its options from `ASSAY_OPTIONS`.
    """
    # raise an error before AReaL's own timeout
    rewards = Rewards.cached({}, timeout=12)
    # any longer wait, also for a key's rate or budget, would give this call and those behind it the reward 0
    rewards.client._gateways.has_fixed_timeout = True
    completions = rewards.served.prefill_of(prompt) + completions
    response = _response(completions, completion_ids, rewards.policy_format(columns))
    [reward] = rewards.of_all([_row(rewards, messages, response, columns)], **call_options(columns))
    return float(reward)


def _response(completion: str, ids: Sequence[int], policy_format: str | None, tokenizer: Any = None) -> str | Messages:
    """Removes the end token, which AReaL decodes with the completion. With a declared format, the gateway does it."""
    if policy_format not in (None, "auto"):
        return completion
    if tokenizer is None:
        return END_OF_TURN.sub("", completion)
    # the gateway removes nothing from a message
    return [{"role": "assistant", "content": Policy(tokenizer).without_end(completion, ids)}]


def _row(rewards: Rewards, messages: Messages, response: str | Messages, columns: Row) -> Row:
    return {"prompt": messages, "responses": [response], **rewards.row_fields(columns)}
