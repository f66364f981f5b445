"""Counts what the results of a run say beside their numbers, as the summary of `assay score` does."""

from __future__ import annotations

import logging
import math
import time
from collections import Counter
from collections.abc import Sequence

from .results import Result

log = logging.getLogger("assay_reward")

INTERVAL_SECONDS = 600.0
BELOW_FALLBACK = "below_fallback"
# the responses that were not sent, because a verifier has no number for their group
UNVERIFIABLE = "unverifiable"


def findings_of(result: Result, fallback: float | None) -> list[str]:
    """Returns names such as `fallback/no_answer`, `truncated`, `unread/closing_turns` and `guess/prompt_turns`."""
    guesses = [f"guess/{name}" for name in result.guesses]
    if not result.ok:
        return [f"fallback/{result.substitute_reason or result.status}", *guesses]

    names = [*(f"unread/{name}" for name in result.unread), *guesses]
    if result.status == "truncated":
        names.append("truncated")
    if fallback is not None and result.score < fallback:
        names.append(BELOW_FALLBACK)
    return names


class Findings:
    """The counts of one reward function. It logs them when a new kind occurs, and at intervals while they grow."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self._responses = 0
        self._logged_at = -math.inf

    def count(self, results: Sequence[Result], fallback: float | None, unverifiable: int) -> None:
        """Takes the results of a call. `fallback` is `missing`, if that is a number."""
        names = [name for result in results for name in findings_of(result, fallback)] + [UNVERIFIABLE] * unverifiable
        has_new_kind = any(name not in self.counts for name in names)
        self.counts.update(names)
        self._responses += len(results) + unverifiable

        if has_new_kind or (names and time.monotonic() - self._logged_at >= INTERVAL_SECONDS):
            self._logged_at = time.monotonic()
            text = ", ".join(f"{count} {name}" for name, count in sorted(self.counts.items()))
            if BELOW_FALLBACK in self.counts:
                text += f"; real rewards lie below missing={fallback}, so a failure beats them: lower missing"
            log.warning("of %d responses so far: %s", self._responses, text)
