"""A single-turn workflow for AReaL that awaits rewards instead of computing them in AReaL's process pool."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from areal.workflow.rlvr import RLVRWorkflow

from .areal import Reward


class ScoredWorkflow(RLVRWorkflow):  # type: ignore[misc]
    """`RLVRWorkflow` with Assay's scores as rewards. AReaL drops rollouts without a score."""

    def __init__(
        self, *, gconfig: Any, tokenizer: Any, client: Mapping[str, Any] | None = None, **options: Any
    ) -> None:
        """Creates the workflow.

        Args:
            gconfig: the same as for `RLVRWorkflow`.
            tokenizer: the policy's tokenizer.
            client: the common trainer options: `url`, `model`, `timeout`, ...
            options: other options of `RLVRWorkflow`, except `reward_fn`.
        """
        reward = Reward(**(client or {}))
        super().__init__(reward_fn=reward, gconfig=gconfig, tokenizer=tokenizer, **options)
        # the base class has loaded a tokenizer that was given by its path
        reward.tokenizer = self.tokenizer
        # replaces the process pool, which has not started any process yet
        self.async_reward_fn = reward
