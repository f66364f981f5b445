"""The speed of a cluster, as one client sees it in its recent answers.

Slow answers may come from a full cluster, or from an idle one with a long latency. So there are two estimates: `speed`
leaves the latency out and tells when to hold work back, and `window` includes it and tells how much to send then.
"""

from __future__ import annotations

import math
from collections import deque

# the number of conversations in a request that the gateway prefers for its size
MIN_WINDOW = 8


class RecentSum:
    """The sum of the amounts that were added in the last seconds."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._amounts = deque[tuple[float, float]]()
        self._total = 0.0

    def add(self, amount: float, now: float) -> None:
        """Adds an amount."""
        self._amounts.append((now, amount))
        self._total += amount

    def total(self, now: float) -> float:
        """Returns the sum, and forgets older amounts."""
        while self._amounts and self._amounts[0][0] < now - self._seconds:
            self._total -= self._amounts.popleft()[1]
        return self._total

    def per_second(self, now: float) -> float:
        """Returns the rate since the oldest amount; infinite if it is unknown."""
        total = self.total(now)
        if not total or self._amounts[0][0] == now:
            return math.inf
        return total / (now - self._amounts[0][0])


class Pace:
    """The answers of the last timeout."""

    def __init__(self, timeout: float) -> None:
        self.target_seconds = timeout / 4
        self._answered = RecentSum(timeout)
        self._answered_in_target = RecentSum(self.target_seconds)

    def record(self, conversations: int, sent_at: float, now: float) -> None:
        """Counts the finished conversations of an answer."""
        self._answered.add(conversations, now)
        share = self.target_seconds / max(now - sent_at, self.target_seconds)
        self._answered_in_target.add(conversations * share, now)

    def speed(self, now: float) -> float:
        """Returns the conversations per second; infinite if no recent answer had any."""
        return self._answered.per_second(now)

    def window(self, now: float) -> float:
        """Returns the number of conversations that should get their scores within `target_seconds`."""
        return MIN_WINDOW + self._answered_in_target.total(now)
