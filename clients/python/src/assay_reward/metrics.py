"""Figures that show what a reward rewards, for a trainer's log.

A group is the responses to one prompt in one call. Each figure is a list of observations, so that their mean is right
over any number of calls and processes. The gateway's statistics have the same definitions.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass

from .results import Result

MAX_REMEMBERED_RESPONSES = 100_000
# A data set may name each criterion of each row differently, and each figure costs an exchange between the processes.
MAX_CRITERION_NAMES = 64


@dataclass(frozen=True, slots=True)
class Rollout:
    """A response with its result."""

    prompt: str
    """A text that identifies the prompt."""
    response: str
    """A text that identifies the response."""
    length: int
    """The number of characters of the response."""
    result: Result


class Metrics:
    """Measures calls, and remembers the latest responses in order to recognise them again."""

    def __init__(self) -> None:
        self._seen: OrderedDict[bytes, None] = OrderedDict()
        self._criterion_names: set[str] = set()

    def observe(self, rollouts: Sequence[Rollout]) -> dict[str, list[float]]:
        """Returns the observations of each figure in one call. A list may be empty."""
        scored = [rollout for rollout in rollouts if rollout.result.ok]
        by_prompt = defaultdict(list)
        for rollout in scored:
            by_prompt[rollout.prompt].append(rollout)
        groups = [group for group in by_prompt.values() if len(group) > 1]
        wins = [_longest_wins(group) for group in groups if _has_spread(group)]

        return {
            "reward": [rollout.result.score for rollout in scored],
            "response_length": [rollout.length for rollout in rollouts],
            "repeated": [self._is_repeated(rollout) for rollout in scored],
            "longest_wins": [win for win in wins if win is not None],
            "no_spread": [not _has_spread(group) for group in groups],
            "truncated": [rollout.result.status == "truncated" for rollout in rollouts],
            "missing": [not rollout.result.ok for rollout in rollouts],
        }

    def observe_criteria(self, rollouts: Sequence[Rollout]) -> dict[str, list[float]]:
        """Returns the values of each named criterion in one call, for the responses that have a score."""
        figures = defaultdict(list)
        for verdict in (verdict for rollout in rollouts if rollout.result.ok for verdict in rollout.result.criteria):
            if verdict.name and len(self._criterion_names) < MAX_CRITERION_NAMES:
                self._criterion_names.add(verdict.name)
            if verdict.name in self._criterion_names:
                figures[f"criteria/{verdict.name}"].append(verdict.value)
        return figures

    def _is_repeated(self, rollout: Rollout) -> bool:
        text = f"{len(rollout.prompt)}:{rollout.prompt}{rollout.response}"
        digest = hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=12).digest()
        is_repeated = digest in self._seen

        self._seen[digest] = None
        self._seen.move_to_end(digest)
        if len(self._seen) > MAX_REMEMBERED_RESPONSES:
            self._seen.popitem(last=False)
        return is_repeated


def observe_labels(rollouts: Sequence[Rollout]) -> dict[str, list[float]]:
    """Returns the observations that show whether a judge answers with its labels."""
    return {
        "label_mass": [verdict.label_mass for rollout in rollouts for verdict in rollout.result.criteria],
        "low_mass": [rollout.result.status == "low_mass" for rollout in rollouts],
    }


def observe_parts(names: Sequence[str], rollouts: Sequence[Rollout]) -> dict[str, list[float]]:
    """Returns the scores of each part of a reward, for the responses that have a score."""
    scored = [rollout.result.part_scores for rollout in rollouts if rollout.result.ok]
    return {f"parts/{name}": [score for parts in scored if (score := parts.get(name)) is not None] for name in names}


def _has_spread(group: Sequence[Rollout]) -> bool:
    return len({rollout.result.score for rollout in group}) > 1


def _longest_wins(group: Sequence[Rollout]) -> bool | None:
    """Returns whether the longest response has a higher score than all others; None if several are the longest."""
    longest, *others = sorted(group, key=lambda rollout: rollout.length, reverse=True)
    if others[0].length == longest.length:
        return None
    return all(longest.result.score > other.result.score for other in others)
