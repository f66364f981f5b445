"""Watches requests that wait for a gateway: says why they wait, and moves them if another gateway can score.

A healthy gateway may be silent for minutes, and may leave a large body unread. So no timeout of the connection tells it
from a vanished host, and a thread asks it for its models over another connection.
"""

from __future__ import annotations

import contextlib
import queue
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import httpx2

from .credentials import authorization_of, without_key
from .exchange import Gateways, log
from .groups import find_models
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


class Watchdog:
    """Watches the requests to one address. Its thread runs only while there are some."""

    def __init__(
        self, url: str, gateways: Gateways, transport: Mapping[str, Any], abort: Callable[[str], None]
    ) -> None:
        self.sockets = OpenSockets()
        self._url = url
        self._gateways = gateways
        self._transport = transport
        self._abort = abort
        self._lock = threading.Lock()
        self._starts: dict[object, float] = {}  # oldest first
        self._last_response = 0.0
        self._is_running = False

    @contextlib.contextmanager
    def watch(self) -> Iterator[None]:
        """Watches a request for the time of the block."""
        request = object()
        with self._lock:
            if not self._is_running:
                self._is_running = _start_thread(self._run)
            self._starts[request] = time.monotonic()
        try:
            yield
            self._last_response = time.monotonic()
        finally:
            with self._lock:
                del self._starts[request]

    def _run(self) -> None:
        explained = ""
        while True:
            time.sleep(PROBE_INTERVAL)
            with self._lock:
                if not self._starts:
                    self._is_running = False
                    return
                waited = time.monotonic() - next(iter(self._starts.values()))
            if waited < PROBE_INTERVAL / 2:
                explained = ""
                continue

            if self.sockets.has_dead_peer():
                # behind a load balancer, a probe would reach another host
                self._abort("the host acknowledges no data")
                continue

            state = self._check()
            if state.message and state.message != explained and waited >= WAIT_BEFORE_WARNING:
                log.warning("%s: a call has waited for %.0f s: %s", without_key(self._url), waited, state.message)
                explained = state.message

    def _check(self) -> GatewayState:
        """Asks the gateway for its state, and aborts the requests if they are better off elsewhere."""
        asked_at = time.monotonic()
        state = self._probe(self._url)
        if state.can_score is not False or self._last_response > asked_at:
            return state

        if other := self._find_scoring_gateway():
            self._gateways.current = self._gateways.urls.index(other)
            self._abort(state.message)
        elif state.reason == "cut_off":
            # a load balancer gives a new connection to another gateway
            self._abort(state.message)
        return state

    def _find_scoring_gateway(self) -> str | None:
        """Asks all other gateways at once, and returns the first that can score."""
        found = queue.SimpleQueue[str | None]()

        def ask(url: str) -> None:
            found.put(url if self._probe(url).can_score else None)

        asked = sum(_start_thread(ask, url) for url in set(self._gateways.urls) - {self._url})
        for _ in range(asked):
            if url := found.get():
                return url
        return None

    def _probe(self, url: str) -> GatewayState:
        headers = {**self._gateways.headers, **authorization_of(url)}
        try:
            with httpx2.Client(transport=httpx2.HTTPTransport(**self._transport), timeout=PROBE_TIMEOUT) as http:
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
            return GatewayState(can_score, wait["reason"], wait["message"])
    # older gateways name no reason
    return GatewayState(can_score, message="" if can_score else "no replica of the model is ready")


def _start_thread(work: Callable[..., None], *arguments: object) -> bool:
    """Returns False if no thread can start, as in a handler of `atexit`. Requests then go on unwatched."""
    try:
        threading.Thread(target=work, args=arguments, name="assay-reward-watchdog", daemon=True).start()
    except RuntimeError:
        return False
    return True
