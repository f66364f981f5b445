"""The signs that a model's queue moves: a client's own scores, and what the watchdog reads in a gateway's listing."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from .groups import find_models

PROGRESS_FIELD = "seconds_since_score"
# the number of timeouts for which the client waits where it cannot tell a long queue from a fault
MAX_TIMEOUTS = 10


@dataclass(eq=False)
class QueueProgress:
    """The time of the latest sign of each kind."""

    model: str | None
    scored_at: float = -math.inf
    """The client has got a score that was not from the cache."""
    reported_at: float = -math.inf
    """A gateway has had a score computed for the tenant."""
    is_needed: bool = False
    """True while calls wait for the model."""

    def read(self, listing: Sequence[Mapping[str, Any]], asked_at: float) -> None:
        """Takes the models that a gateway has listed."""
        for model in find_models(listing, self.model):
            if model.get(PROGRESS_FIELD) is not None:
                self.reported_at = max(self.reported_at, asked_at - model[PROGRESS_FIELD])

    def deadline(self, started_at: float, timeout: float, *, counts_others: bool) -> float:
        """Returns the time at which a call fails without another sign."""
        moved_at = max(started_at, self.scored_at)
        return (max(moved_at, self.reported_at) if counts_others else moved_at) + timeout
