"""Logs the gateway's doubts about a reward, such as a hack: when one begins, and again at intervals."""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable

log = logging.getLogger("assay_reward")

INTERVAL_SECONDS = 600.0


class RewardWarnings:
    """The warnings of one client."""

    def __init__(self) -> None:
        self._next_times: dict[str | None, dict[str, float]] = {}

    def update(self, reward: str | None, warnings: Iterable[str]) -> None:
        """Takes all warnings of a response. Their figures follow a colon, and change with each call."""
        now = time.monotonic()
        next_times = {}
        for warning in warnings:
            subject = warning.partition(": ")[0]
            next_times[subject] = self._next_times.get(reward, {}).get(subject, now)
            if now >= next_times[subject]:
                next_times[subject] = now + INTERVAL_SECONDS
                log.warning("%s", warning)
        self._next_times[reward] = next_times
