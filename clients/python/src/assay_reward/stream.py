"""Scheduling for many rows: groups them into calls, limits the concurrent ones, and orders the results.

A `Run` sends nothing: it returns the rows that are due, and receives results. The clients read rows and make calls.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

from .display import Display
from .results import Fingerprints, Result, html_table
from .rows import Encoded, Row, Rubric, encode

# limits of one call; the gateway combines calls into full steps
CONVERSATIONS, BYTES = 64, 1 << 19
# limits of the rows that were read and have not been yielded yet
HELD_CALLS, HELD_BYTES = 4, 1 << 26
# marks the end of the source, which None cannot do: it may be among the rows
END: Row = {}


@dataclass(frozen=True, slots=True)
class Scored:
    """A row with the results of its conversations."""

    index: int
    """The row's index in the input, from 0."""
    row: Row
    """The row as it was passed in."""
    results: tuple[Result, ...]
    """One result, or one for each response."""

    @property
    def scores(self) -> list[float]:
        """The score of each result. Raises MissingScoreError if one is missing."""
        return [result.score for result in self.results]

    def _repr_html_(self) -> str:
        return html_table(self.results)


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a run."""

    conversations: int
    """Number of finished conversations."""
    failed: int
    """Number of finished conversations without a score."""
    tokens: int
    seconds: float


@dataclass(frozen=True, slots=True)
class Taken:
    """A row that was read from the source."""

    index: int
    row: Row
    encoded: Encoded


@dataclass(slots=True)
class Run:
    """The rows between the source and the consumer of the scores."""

    calls: int
    """Maximum number of concurrent calls."""
    ordered: bool
    fingerprints: Fingerprints
    progress: Callable[[Progress], object] | None
    is_at_hand: bool
    """True if all rows are available at once. If not, incomplete groups are sent while nothing else is in flight."""
    rubric: Rubric | None = None
    """The rubric that replaces those of the rows."""
    display: Display | None = None
    flying: int = 0
    _has_ended: bool = False
    _taken: int = 0
    _given: int = 0
    _next: list[Taken] = field(default_factory=list)
    _conversations: int = 0
    _bytes: int = 0
    _held_bytes: int = 0
    _answered: dict[int, Scored] = field(default_factory=dict)
    _started: float = field(default_factory=time.monotonic)
    _so_far: Progress = field(default_factory=lambda: Progress(0, 0, 0, 0.0))

    @property
    def is_over(self) -> bool:
        """True if all rows were yielded and the source has ended."""
        return self._has_ended and self._given == self._taken

    @property
    def wants_rows(self) -> bool:
        """True if there is room for another row."""
        held = self._taken - self._given
        has_room = held < HELD_CALLS * self.calls * CONVERSATIONS and self._held_bytes < HELD_BYTES
        return not self._has_ended and not self._is_full and has_room

    @property
    def _is_full(self) -> bool:
        return self._conversations >= CONVERSATIONS or self._bytes >= BYTES

    def add(self, row: Row) -> None:
        """Adds a row, or `END`."""
        if row is END:
            self._has_ended = True
            return
        taken = Taken(self._taken, row, encode(row, self.rubric))
        self._next.append(taken)
        self._taken += 1
        self._conversations += taken.encoded.conversations
        self._bytes += len(taken.encoded.body)
        self._held_bytes += len(taken.encoded.body)

    def due(self) -> list[Taken] | None:
        """Returns the rows of the next call, or None if none is due."""
        is_idle = self.flying == 0 and not self.is_at_hand
        may_go = self._is_full or self._has_ended or is_idle or not self.wants_rows
        if not self._next or self.flying == self.calls or not may_go:
            return None
        self.flying += 1
        due, self._next, self._conversations, self._bytes = self._next, [], 0, 0
        return due

    def done(self, rows: Sequence[Taken], results: Sequence[tuple[Result, ...]]) -> Iterator[Scored]:
        """Adds the results of a call, and yields the rows that can be returned now."""
        self.flying -= 1
        for taken, each in zip(rows, results, strict=True):
            self.fingerprints.check(each)
            self._answered[taken.index] = Scored(taken.index, taken.row, each)
            self._held_bytes -= len(taken.encoded.body)
        self._tell([result for each in results for result in each])
        while self._answered:
            index = self._given if self.ordered else next(iter(self._answered))
            if index not in self._answered:
                break
            self._given += 1
            yield self._answered.pop(index)

    def close(self) -> None:
        """Replaces the progress bar by a line that stays."""
        if self.display:
            self.display.show_line(_describe(self._so_far))

    def _tell(self, results: Sequence[Result]) -> None:
        before = self._so_far
        self._so_far = Progress(
            conversations=before.conversations + len(results),
            failed=before.failed + sum(not result.ok for result in results),
            tokens=before.tokens + sum(result.tokens for result in results if result.ok),
            seconds=time.monotonic() - self._started,
        )
        if self.progress:
            self.progress(self._so_far)
        if self.display:
            self.display.show_bar(_describe(self._so_far))


def _describe(progress: Progress) -> str:
    return (
        f"{progress.conversations:,} conversations, {progress.failed:,} without a score, "
        f"{progress.tokens:,} tokens in {progress.seconds:.0f} s"
    )
