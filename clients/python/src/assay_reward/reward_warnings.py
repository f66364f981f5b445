"""Logs the gateway's warnings, such as of a hack or a low budget: when one begins, and again at intervals."""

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
        self._next_times: dict[Hashable, dict[Hashable, float]] = {}

    def update(self, response: Mapping[str, Any], run: str | int | None = None) -> None:
        """Takes all warnings of a response to a call of this run."""
        prefix = "" if run is None else f"run {run}: "
        messages = {doubt: prefix + message for doubt, message in _messages(response).items()}
        self._log_due(("reward", response.get("model"), run), messages)

    def update_budget(self, headers: Mapping[str, str]) -> None:
        """Warns while at most a tenth of the budget is left."""
        limit, left = (headers.get(f"x-assay-budget-{name}", "") for name in ("limit", "remaining"))
        if limit.isdecimal() and left.isdecimal():
            message = (
                f"only {int(left):,} of the budget's {int(limit):,} tokens are left: raise it with `assay keys update`"
            )
            self._log_due("budget", {limit: message} if 10 * int(left) <= int(limit) else {})

    def _log_due(self, topic: Hashable, messages: Mapping[Hashable, str]) -> None:
        now = time.monotonic()
        next_times = {}
        for doubt, message in messages.items():
            next_times[doubt] = self._next_times.get(topic, {}).get(doubt, now)
            if now >= next_times[doubt]:
                next_times[doubt] = now + INTERVAL_SECONDS
                log.warning("%s", message)
        self._next_times[topic] = next_times
        if not next_times:
            self._next_times.pop(topic, None)


def _messages(response: Mapping[str, Any]) -> dict[Hashable, str]:
    """Returns the message of each doubt. Its figures change with each call."""
    details = response.get("warning_details", ())
    return {(warning["kind"], warning["subject"]): warning["message"] for warning in details}
