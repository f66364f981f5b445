"""Watches requests that wait for a gateway: says why they wait, and moves them if another gateway can score.

A healthy gateway may be silent for minutes, and may leave a large body unread. So no timeout of the connection tells it
from a vanished host, and a thread asks it for its models over another connection.

The answer also tells backlogs if their queue moves. A gateway that reports this ends their requests by itself when it
stands still, so they may wait beyond their timeout as long as it answers.
"""

from __future__ import annotations

import contextlib
import math
import queue
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import httpx2

from .credentials import authorization_of, without_key
from .exchange import Gateways, Send, log
from .groups import find_models
from .queue_progress import QueueProgress
from .sockets import OpenSockets

PROBE_INTERVAL = 2.0  # seconds
PROBE_TIMEOUT = 4.0
WAIT_BEFORE_WARNING = 10.0


@dataclass(frozen=True, slots=True)
class GatewayState:
    """The state of a gateway for the client's model and tenant."""

    can_score: bool | None
    """None if the response does not tell, such as the error of a proxy."""
    reason: str = ""
    """The reason why calls wait, such as `asleep`."""
    message: str = ""
    models: Sequence[Mapping[str, Any]] = ()


@dataclass(frozen=True, slots=True, eq=False)
class OpenRequest:
    """A request without a response."""

    sent_at: float
    due_at: float
    """The end of its timeout; infinite if its connection enforces that."""


class Watchdog:
    """Watches the requests to one address. Its thread runs only while there are some, or their retries wait."""

    def __init__(
        self, url: str, gateways: Gateways, transport: Mapping[str, Any], abort: Callable[[str], None]
    ) -> None:
        self.sockets = OpenSockets()
        self._url = url
        self._gateways = gateways
        self._transport = transport
        self._abort = abort
        self._lock = threading.Lock()
        self._interval = min(PROBE_INTERVAL, gateways.timeout / 4)
        self._requests: set[OpenRequest] = set()
        self._followed: set[QueueProgress] = set()
        self._last_report = -math.inf
        self._last_response = -math.inf
        self._is_running = False

    @contextlib.contextmanager
    def watch(self, send: Send) -> Iterator[None]:
        """Watches a request for the time of the block."""
        now = time.monotonic()
        request = OpenRequest(now, now + send.timeout if send.progress else math.inf)
        with self._lock:
            if not self._is_running:
                self._is_running = _start_thread(self._run)
            self._requests.add(request)
            if send.progress:
                self._followed.add(send.progress)
        try:
            yield
            self._last_response = time.monotonic()
        finally:
            with self._lock:
                self._requests.remove(request)

    def _run(self) -> None:
        explained = ""
        while True:
            time.sleep(self._interval)
            now = time.monotonic()
            with self._lock:
                self._followed = {progress for progress in self._followed if progress.is_needed}
                if not self._requests and not self._followed:
                    self._is_running = False
                    return
                waited = max((now - request.sent_at for request in self._requests), default=0)
                lacks_scores = any(now - progress.scored_at > self._interval for progress in self._followed)

            if waited < self._interval / 2:
                explained = ""
                if lacks_scores:
                    self._ask()  # refused calls have no open request
            elif self.sockets.has_dead_peer():
                # behind a load balancer, a probe would reach another host
                self._abort("the host acknowledges no data")
            elif (message := self._check().message) and message != explained and waited >= WAIT_BEFORE_WARNING:
                log.warning("%s: a call has waited for %.0f s: %s", without_key(self._url), waited, message)
                explained = message

    def _seconds_left(self) -> float:
        """Returns the time until a request is overdue, and the gateway has been silent for a whole timeout."""
        with self._lock:
            due_at = min((request.due_at for request in self._requests), default=math.inf)
        heard_at = max(self._last_report, self._last_response)
        return max(due_at, heard_at + self._gateways.timeout) - time.monotonic()

    def _ask(self) -> GatewayState:
        """Asks the gateway for its state, and tells the backlogs of their progress."""
        asked_at = time.monotonic()
        state = self._probe(self._url, min(PROBE_TIMEOUT, max(self._seconds_left(), self._interval)))
        if state.models:
            self._last_report = asked_at
        with self._lock:
            for progress in self._followed:
                progress.read(state.models, asked_at)
        return state

    def _check(self) -> GatewayState:
        """Aborts the requests if they are overdue, or better off elsewhere."""
        asked_at = time.monotonic()
        state = self._ask()
        if self._seconds_left() <= 0:
            self._abort(state.message or "the gateway does not answer the request")
        elif state.can_score is False and self._last_response <= asked_at:
            self._leave(state)
        return state

    def _leave(self, state: GatewayState) -> None:
        if other := self._find_scoring_gateway():
            self._gateways.current = self._gateways.urls.index(other)
            self._abort(state.message)
        elif state.reason == "cut_off":
            # a load balancer gives a new connection to another gateway
            self._abort(state.message)

    def _find_scoring_gateway(self) -> str | None:
        """Asks all other gateways at once, and returns the first that can score."""
        found = queue.SimpleQueue[str | None]()

        def ask(url: str) -> None:
            found.put(url if self._probe(url, PROBE_TIMEOUT).can_score else None)

        asked = sum(_start_thread(ask, url) for url in set(self._gateways.urls) - {self._url})
        for _ in range(asked):
            if url := found.get():
                return url
        return None

    def _probe(self, url: str, seconds: float) -> GatewayState:
        headers = {**self._gateways.headers, **authorization_of(url)}
        try:
            with httpx2.Client(transport=httpx2.HTTPTransport(**self._transport), timeout=seconds) as http:
                response = http.get(f"{without_key(url)}/assay/v1/models", headers=headers)
            return _read_state(response.json(), self._gateways.options.get("model"))
        except httpx2.RequestError as error:
            return GatewayState(can_score=False, message=f"the gateway does not answer ({type(error).__name__})")
        except (AttributeError, KeyError, OSError, TypeError, ValueError):
            return GatewayState(can_score=None)


def _read_state(listing: Mapping[str, Any], model_name: str | None) -> GatewayState:
    models = find_models(listing["models"], model_name)
    can_score = any(model["replicas_ready"] for model in models)
    names = {model["name"] for model in models}
    for wait in listing.get("waits", ()):
        if wait["model"] in names:
            return GatewayState(can_score, wait["reason"], wait["message"], listing["models"])
    # a reason is recorded a moment after the last replica has gone
    return GatewayState(can_score, "", "" if can_score else "no replica of the model is ready", listing["models"])


def _start_thread(work: Callable[..., None], *arguments: object) -> bool:
    """Returns False if no thread can start, as in a handler of `atexit`. Requests then go on unwatched."""
    try:
        threading.Thread(target=work, args=arguments, name="assay-reward-watchdog", daemon=True).start()
    except RuntimeError:
        return False
    return True
