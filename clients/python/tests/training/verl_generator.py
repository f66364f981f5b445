"""A stand-in for verl's generation server. Ray's workers import this module."""

from __future__ import annotations

from typing import Any

from verl.workers.rollout.replica import TokenOutput

from .rollouts import ScriptedPolicy


class Generator:
    def __init__(self, tokenizer: Any) -> None:
        self._tokenizer = tokenizer
        self._policy = ScriptedPolicy()

    async def generate(self, request_id: str, *, prompt_ids: list[int], **_: Any) -> Any:
        ids = self._tokenizer.encode(self._policy.respond(self._tokenizer.decode(prompt_ids)))
        versions = {"min_global_steps": 0, "max_global_steps": 0}
        return TokenOutput(token_ids=ids, log_probs=[-1.0] * len(ids), extra_fields=versions)
