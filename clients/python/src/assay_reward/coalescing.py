"""Joins concurrent calls for single rows into one request, because a request costs far more processor time than a row.

Each row stays an item of its own. Whatever other rows may have caused is not passed on: the call then sends its row
alone, within its own deadline.
"""

from __future__ import annotations

import asyncio
import contextlib
import copy
from collections.abc import Awaitable, Callable, Hashable, Sequence
from typing import Any, Generic, TypeVar

from . import exchange
from .client import AsyncClient
from .errors import AssayError, UnavailableError
from .exchange import Options, Patience, Results
from .options import is_number
from .results import PASSING
from .rows import Encoded
from .stream import BYTES

T = TypeVar("T")

MAX_ROWS = 256
MAX_GATHER_SECONDS = 0.002
# with less time left, a request would only replace the real reason by a timeout
MIN_RETRY_SECONDS = 0.1

_gathering: dict[Hashable, SharedRequest[Any]] = {}


class SharedRequest(Generic[T]):
    """A request that gathers calls for a moment. It is cancelled with the last of them."""

    def __init__(self, key: Hashable, send: Callable[[Sequence[Any]], Awaitable[Sequence[T]]]) -> None:
        self._key = key
        self._calls: dict[asyncio.Future[T], Encoded | None] = {}
        self._bytes = 0
        self._task = asyncio.create_task(self._run(send))
        self._task.add_done_callback(self._answer)
        self._sent: list[asyncio.Future[T]] = []

    @classmethod
    def find(cls, kind: Hashable, send: Callable[[Sequence[Any]], Awaitable[Sequence[T]]]) -> SharedRequest[T]:
        """Returns the request of this event loop that gathers such calls. `send` returns an answer for each."""
        key = (asyncio.get_running_loop(), kind)
        if key not in _gathering:
            _gathering[key] = cls(key, send)
        return _gathering[key]

    async def join(self, row: Encoded | None) -> T:
        """Adds a call, and waits for its answer."""
        answer: asyncio.Future[T] = asyncio.Future()
        self._calls[answer] = row
        if row:
            self._bytes += len(row.body)
            if len(self._calls) >= MAX_ROWS or self._bytes >= BYTES:
                self._stop_gathering()

        try:
            return await answer
        finally:
            del self._calls[answer]
            if not self._calls:
                self._stop_gathering()
                self._task.cancel()

    def _stop_gathering(self) -> None:
        if _gathering.get(self._key) is self:
            del _gathering[self._key]

    async def _run(self, send: Callable[[Sequence[Any]], Awaitable[Sequence[T]]]) -> Sequence[T]:
        await asyncio.sleep(MAX_GATHER_SECONDS)
        self._stop_gathering()
        self._sent = list(self._calls)
        return await send(list(self._calls.values()))

    def _answer(self, task: asyncio.Task[Sequence[T]]) -> None:
        if task.cancelled():
            for answer in self._calls:
                answer.cancel()
            return

        error = task.exception()
        for index, answer in enumerate(self._sent):
            if answer.cancelled():
                continue
            if error is None:
                answer.set_result(task.result()[index])
            else:
                # one object would collect the tracebacks of all calls
                answer.set_exception(copy.copy(error) if isinstance(error, AssayError) else error)


async def models(client: AsyncClient) -> list[dict[str, Any]]:
    """Lists the served models."""

    async def send(calls: Sequence[None]) -> list[list[dict[str, Any]]]:
        return [await client.models()] * len(calls)

    return await SharedRequest.find(client, send).join(None)


async def score(client: AsyncClient, row: Encoded, options: Options) -> Results:
    """Scores a row, with the results and the errors that it would have alone."""
    gateways = client._gateways
    patience = Patience(gateways.timeout)

    async def send(rows: Sequence[Encoded]) -> Sequence[Results | None]:
        if len(rows) == 1:
            return [None]
        return await _score_together(client, rows, options)

    results = await SharedRequest.find((client, *options.items()), send).join(row)
    if results is None:
        [results] = await client._do(exchange.scores(gateways, [row], options, patience))
    elif any(result.status in PASSING for result in results) and patience.left() > MIN_RETRY_SECONDS:
        # the first results have the reason
        with contextlib.suppress(UnavailableError):
            [results] = await client._do(exchange.scores(gateways, [row], options, patience))
    return results


async def _score_together(client: AsyncClient, rows: Sequence[Encoded], options: Options) -> Sequence[Results | None]:
    """Returns the results of each row, or None if it has to be sent alone."""
    patience = Patience(client._gateways.timeout, is_shared=True)
    try:
        answers = await client._do(exchange.scores(client._gateways, rows, options, patience))
    except AssayError:
        if patience.left() < MIN_RETRY_SECONDS:
            raise
        # the cause may be one row, or a limit that only their sum exceeds
        return [None] * len(rows)

    if is_number(options.get("missing")):
        return answers
    # `lowest` may be the score of another call
    scores = {each.value for results in answers for each in results if each.ok and each.substitute is None}
    return [None if any(result.substitute in scores for result in results) else results for results in answers]
