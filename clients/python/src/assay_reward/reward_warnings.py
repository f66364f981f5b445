"""Logs the gateway's doubts about a reward, such as a hack: when one begins, and again at intervals."""

from __future__ import annotations

import logging
import time
from collections.abc import Hashable, Mapping
from typing import Any

log = logging.getLogger("assay_reward")

INTERVAL_SECONDS = 600.0


class RewardWarnings:
    """The warnings of one client."""

    def __init__(self) -> None:
        self._next_times: dict[str | None, dict[Hashable, float]] = {}

    def update(self, response: Mapping[str, Any]) -> None:
        """Takes all warnings of a response."""
        reward = response.get("model")
        now = time.monotonic()
        next_times = {}
        for doubt, message in _messages(response).items():
            next_times[doubt] = self._next_times.get(reward, {}).get(doubt, now)
            if now >= next_times[doubt]:
                next_times[doubt] = now + INTERVAL_SECONDS
                log.warning("%s", message)
        self._next_times[reward] = next_times


def _messages(response: Mapping[str, Any]) -> dict[Hashable, str]:
    """Returns the message of each doubt. Its figures change with each call."""
    if details := response.get("warning_details"):
        return {(warning["kind"], warning["subject"]): warning["message"] for warning in details}
    # older gateways send only the messages, with the figures after a colon
    return {message.partition(": ")[0]: message for message in response.get("warnings", ())}
