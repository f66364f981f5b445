"""Bounds the work that `score_many` and reward functions have under way, and retries it while the queue moves.

The gateway keeps a request in its queue as long as the tenant gets scores. So retries follow only a refusal or a fault.
"""

from __future__ import annotations

import itertools
import threading
import time
from collections import OrderedDict, defaultdict
from collections.abc import Sequence
from concurrent.futures import Future

from . import exchange
from .errors import UnavailableError
from .exchange import SHORTEST_PAUSE, Again, Gateways, Options, Patience, Pause, Results, Steps, first_passing
from .queue_progress import MAX_TIMEOUTS, QueueProgress
from .results import Result
from .rows import Encoded

# the bound of the conversations under way
MAX_WINDOW = 8192
# a row that keeps getting the status `unavailable` may be what crashes the replicas
MAX_UNAVAILABLE_TIMEOUTS = 2


class Call(Patience):
    """Rows whose timeout starts again whenever the queue moves."""

    progress: QueueProgress

    def __init__(
        self, backlog: Backlog, rows: Sequence[Encoded], started_at: float, *, is_shared: bool = False
    ) -> None:
        super().__init__(backlog.gateways.timeout, time.monotonic)
        self.rows = rows
        self.conversations = sum(row.conversations for row in rows)
        self.progress = backlog.progress
        self.is_shared = is_shared
        self.started_at = started_at
        self._failed_at = time.monotonic()
        self.failed_timeouts = defaultdict[str, float](float)
        """The time that its failed requests have taken, in units of the timeout, for each error code.

        It starts again when this call or an earlier one finishes a row.
        """
        self._backlog = backlog
        self._longest_rate_wait = 0.0
        self._pin_wait = 0.0
        # the rows of a shared call go on alone, because the rest of the budget may cover some of them
        self._waits_for_budget = backlog.gateways.is_for_trainer and not is_shared

    def left(self) -> float:
        """Returns the seconds until it fails, unless the queue moves."""
        # if a spent budget stops all calls, the tenant's scores are those of other keys
        is_stopped = self.is_budget_spent and all(call.is_budget_spent for call in self._backlog.under_way())
        deadline = self.progress.deadline(self.started_at, self.seconds, counts_others=not is_stopped)
        return deadline + self._longest_rate_wait - time.monotonic()

    def pause(self, again: Again) -> Pause | None:
        """Returns the pause before the next request; None if the call fails."""
        self.is_budget_spent = again.is_budget_spent
        if again.is_budget_spent and not self._waits_for_budget:
            return super().pause(again)
        # the scores of the tenant's other keys move the deadline, but cannot help a pinned key
        is_pinned = again.code == "other_weights"
        if self._count_failure(again) or self.left() <= 0 or (is_pinned and self._pin_wait >= self.seconds):
            return None

        if again.code == "limited" and not again.is_budget_spent:
            # under a rate, the gateway keeps a place for the time that it has named
            self._longest_rate_wait = max(self._longest_rate_wait, again.after)
            return Pause(self.backoff(again.after))
        seconds = min(self.backoff(0 if again.is_budget_spent else again.after), SHORTEST_PAUSE + self.left() / 2)
        if is_pinned:
            seconds = min(seconds, self.seconds - self._pin_wait)
            self._pin_wait += seconds
        return Pause(seconds)

    def record(self, found: Sequence[Results], sent_at: float) -> None:
        """Takes the results of a request."""
        self.is_budget_spent = False
        self._pin_wait = 0.0
        if any(result.ok and not result.cached for results in found for result in results):
            # an incomplete answer comes at its deadline, and the scores in it may be old
            scored_at = sent_at if first_passing(*found) else time.monotonic()
            self.progress.scored_at = max(self.progress.scored_at, scored_at)
        if not all(map(first_passing, found)):
            self.failed_timeouts.clear()

    def _count_failure(self, again: Again) -> bool:
        """Returns True if the call is stuck. Otherwise the scores of other calls could keep it alive for ever."""
        now = time.monotonic()
        if again.status != 429:
            # beyond one timeout, the request has waited in a moving queue
            self.failed_timeouts[again.code] += min((now - self._failed_at) / self.seconds, 1)
        self._failed_at = now
        # the thread of an earlier call may clear it meanwhile
        failed = self.failed_timeouts.copy()
        # the next failure could add a whole timeout, and so pass the limit
        return sum(failed.values()) > MAX_TIMEOUTS - 1 or failed["unavailable"] > MAX_UNAVAILABLE_TIMEOUTS


class Backlog:
    """The unfinished calls of a client to one model. It is forgotten with the last of them."""

    def __init__(self, gateways: Gateways, max_requests: int, model: str | None = None) -> None:
        self.gateways = gateways
        self.progress = QueueProgress(model or gateways.options.get("model"))
        self._max_requests = max_requests
        self._lock = threading.Lock()
        self._turns = OrderedDict[Call, Future[None]]()
        self._failure: Result | str | None = None

    def scores(self, call: Call, options: Options) -> Steps[list[Results]]:
        """Waits for the turn of a call, and scores its rows as `exchange.scores` does."""
        with self._lock:
            turn = self._turns[call] = Future()
            self._give_turns()
        try:
            if not turn.done():
                yield turn
            return (yield from self._send(call, options))
        finally:
            with self._lock:
                del self._turns[call]
                self._give_turns()

    def under_way(self) -> list[Call]:
        """Returns the calls that have had their turn, the oldest first."""
        with self._lock:
            return list(itertools.takewhile(lambda call: self._turns[call].done(), self._turns))

    def _give_turns(self) -> None:
        self.progress.is_needed = bool(self._turns)
        under_way = 0
        for call, turn in itertools.islice(self._turns.items(), self._max_requests):
            if under_way < MAX_WINDOW and not turn.done():
                turn.set_result(None)
            under_way += call.conversations

    def _send(self, call: Call, options: Options) -> Steps[list[Results]]:
        # a call whose time has run out behind others shares their failure
        if not call.has_time() and (failure := self._failure):
            if isinstance(failure, str):
                raise UnavailableError(failure)
            return [exchange.all_of(row, failure.status, failure.problem) for row in call.rows]

        try:
            found = yield from exchange.scores(self.gateways, call.rows, options, call)
        except UnavailableError as error:
            self._failure = str(error)
            raise
        if failure := first_passing(*found):
            self._failure = failure
        else:
            under_way = self.under_way()
            for later in under_way[under_way.index(call) :]:
                later.failed_timeouts.clear()
        return found
