"""Reward functions for TRL's trainers (GRPO, RLOO): `GRPOTrainer(reward_funcs=RewardFunction(url), ...)`."""

from __future__ import annotations

import inspect
from collections.abc import Iterable, Sequence
from typing import Any, ClassVar, Literal

from .client import AsyncClient, Client
from .results import Fingerprints
from .rows import Messages, Row
from .stream import Scored

Texts = Sequence[str] | Sequence[Messages]


class _Rewards:
    """The common base of both reward functions."""

    _kind: ClassVar[type[Client] | type[AsyncClient]]

    def __init__(
        self,
        url: str | Sequence[str] | None = None,
        *,
        missing: Literal["raise", "none"] = "raise",
        name: str = "assay",
        **options: Any,
    ) -> None:
        """Creates a function for `reward_funcs`.

        Args:
            url: the address of the gateway, or of several; by default `ASSAY_URL`.
            missing: what to do if a completion has no score after all retries. "raise" ends the training. "none"
                returns None as its reward, and TRL continues (see the README for the consequences).
            name: the name in the trainer's logs.
            options: options of `Client`: `model`, `truncation`, `timeout`, ...
        """
        if missing not in ("raise", "none"):
            raise ValueError(f"missing is {missing!r}, but must be 'raise' or 'none'")
        self.__name__ = name
        self._missing = missing
        self._client: Any = self._kind(url, **options)
        # shared by all steps of the training
        self._fingerprints = Fingerprints(mixed=options.get("mixed_fingerprints", False))

    def _of(self, answers: Iterable[Scored]) -> list[float | None]:
        results = [result for answer in answers for result in answer.results]
        self._fingerprints.check(results)
        return [result.value if self._missing == "none" else result.score for result in results]


class RewardFunction(_Rewards):
    """Returns the rewards of completions: one raw logit for each."""

    _kind = Client

    def __call__(self, prompts: Texts, completions: Texts, **_: Any) -> list[float | None]:
        """Returns a reward for each completion."""
        return self._of(self._client.score_many(conversations(prompts, completions)))


class AsyncRewardFunction(_Rewards):
    """The same as a coroutine. It runs concurrently with other asynchronous reward functions."""

    _kind = AsyncClient

    async def __call__(self, prompts: Texts, completions: Texts, **_: Any) -> list[float | None]:
        """Returns a reward for each completion."""
        rows = conversations(prompts, completions)
        return self._of([answer async for answer in self._client.score_many(rows)])


# TRL before 1.14 requires this mark, which needs Python 3.12
if mark := getattr(inspect, "markcoroutinefunction", None):
    mark(AsyncRewardFunction)


def conversations(prompts: Texts, completions: Texts) -> list[Row]:
    """Returns a row for each completion. Text prompts become user messages, text completions assistant messages."""
    rows: list[Row] = []
    for prompt, completion in zip(prompts, completions, strict=True):
        if isinstance(completion, str):
            rows.append({"prompt": prompt, "responses": [completion]})
        else:
            turns = [{"role": "user", "content": prompt}] if isinstance(prompt, str) else prompt
            rows.append({"messages": [*turns, *completion]})
    return rows
