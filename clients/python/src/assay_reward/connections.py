"""The connections of one process or event loop to one gateway. Their watchdog can abort all requests on them."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import ssl
import sys
import threading
from collections.abc import AsyncGenerator, Mapping, Sequence
from typing import Any

import httpx2

from .credentials import authorization_of, without_key
from .exchange import Gateways, Lost, Reply, Send
from .queue_progress import MAX_TIMEOUTS
from .watchdog import Watchdog

CONNECT_SECONDS = 5.0
MAX_SOCKET_SECONDS = 1e9
SETUP_ERRORS = (
    "UnsupportedProtocol",
    "certificate verify failed",
    # https on a plain port, in the words of two versions of OpenSSL
    "wrong version number",
    "record layer failure",
    # http on a port with TLS
    "illegal request line",
    # the gateway requires a certificate, or refuses ours
    "alert certificate",
    "alert bad certificate",
    "alert decrypt error",
    "alert unknown ca",
)
# Detects a dead host behind a load balancer, where the watchdog reaches another one. The kernel closes a connection
# after 13 s of silence, unless it still has data to deliver: then the watchdog sees its retransmissions.
KEEP_ALIVE = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)] + [
    (socket.IPPROTO_TCP, getattr(socket, name), value)
    for name, value in (("TCP_KEEPIDLE", 5), ("TCP_KEEPINTVL", 2), ("TCP_KEEPCNT", 4))
    if hasattr(socket, name)
]


def transport_defaults(urls: Sequence[str]) -> dict[str, Any]:
    """Returns the default arguments of `httpx2.HTTPTransport`."""
    return {
        # reading the system's certificates is slow, so do it only for https
        "verify": any(url.startswith("https:") for url in urls),
        "limits": httpx2.Limits(max_connections=100, keepalive_expiry=60),
        "socket_options": KEEP_ALIVE,
    }


def _load_certificates(transport: Mapping[str, Any]) -> dict[str, Any]:
    """Replaces the paths in `verify` and `cert` by an `SSLContext`. Clients keep the paths, which can be pickled."""
    arguments = dict(transport)
    verify = arguments["verify"]
    cert = arguments.pop("cert", None)
    try:
        if isinstance(verify, str | os.PathLike):
            cafile, capath = (None, verify) if os.path.isdir(verify) else (verify, None)
            arguments["verify"] = ssl.create_default_context(cafile=cafile, capath=capath)
        if cert:
            context = httpx2.create_ssl_context(arguments["verify"], trust_env=arguments.get("trust_env", True))
            context.load_cert_chain(*([cert] if isinstance(cert, str | os.PathLike) else cert))
            arguments["verify"] = context
    except OSError as error:
        files = {"verify": verify, "cert": cert[:2] if isinstance(cert, tuple | list) else cert}  # without a password
        raise ValueError(f"cannot read the certificates in `transport`, {files}: {error}") from error
    return arguments


class Pool:
    """The connections of one run, or of all single calls, to all gateways."""

    def __init__(self) -> None:
        self.by_url: dict[str, Connections] = {}
        self.stopped = threading.Event()

    def stop(self) -> None:
        """Ends all requests and pauses, so that the gateways drop their work."""
        if sys.is_finalizing():
            return  # an ended thread may hold a lock, and the exit closes the sockets anyway
        self.stopped.set()
        for connections in list(self.by_url.values()):
            connections.abort("the run has ended")
            connections.close()


class Connections:
    """Connections for threads. A blocked request is aborted by shutting its socket down."""

    def __init__(self, url: str, gateways: Gateways, transport: Mapping[str, Any]) -> None:
        transport = _load_certificates(transport)
        self._http = httpx2.Client(transport=httpx2.HTTPTransport(**transport))
        self._gateways = gateways
        self._watchdog = Watchdog(url, gateways, transport, self.abort)
        self._last_abort = Lost("")

    def send(self, send: Send, stopped: threading.Event) -> Reply | Lost:
        """Sends a request and waits for its response."""
        earlier_abort = self._last_abort

        def trace(event: str, details: Mapping[str, Any]) -> None:
            self._watchdog.sockets.record(event, details)
            # a request that waited for a connection had no socket to shut down
            is_starting = event.endswith(("connect_tcp.started", "send_request_headers.started"))
            if is_starting and (stopped.is_set() or self._last_abort is not earlier_abort):
                raise httpx2.ConnectError(self._last_abort.why)

        try:
            with self._watchdog.watch(send):
                return _reply(self._http.request(**_request(send, self._gateways), extensions={"trace": trace}))
        except httpx2.RequestError as error:
            return _lost(error) if self._last_abort is earlier_abort else self._last_abort

    def close(self) -> None:
        """Closes all connections."""
        self._http.close()

    def abort(self, why: str) -> None:
        """Ends the requests that are under way."""
        self._last_abort = Lost(why)
        self._watchdog.sockets.shut_down()


class AsyncConnections:
    """Connections for the running event loop. A request is aborted by cancelling its task."""

    def __init__(self, url: str, gateways: Gateways, transport: Mapping[str, Any]) -> None:
        transport = _load_certificates(transport)
        self._transport = httpx2.AsyncHTTPTransport(**transport)
        self._http = httpx2.AsyncClient(transport=self._transport)
        self._gateways = gateways
        self._watchdog = Watchdog(url, gateways, transport, self._abort)
        self._loop = asyncio.get_running_loop()
        self._requests: set[asyncio.Task[Reply | Lost]] = set()
        self._last_abort = Lost("the request was cancelled")
        self._has_stale_connections = False
        self._closer: AsyncGenerator[None, None] | None = None

    async def send(self, send: Send) -> Reply | Lost:
        """Sends a request and waits for its response."""
        if self._closer is None:
            self._closer = _close_with_loop(self._transport)
            await _start_without_finalizer(self._closer)
        if self._has_stale_connections:
            self._has_stale_connections = False
            await self._transport.aclose()

        request = asyncio.create_task(self._send(send))
        self._requests.add(request)
        try:
            await asyncio.wait([request])
        except asyncio.CancelledError:
            request.cancel()
            await asyncio.wait([request])
            raise
        finally:
            self._requests.discard(request)
        return self._last_abort if request.cancelled() else request.result()

    async def close(self) -> None:
        """Closes all connections."""
        if self._closer is not None:
            await self._closer.aclose()

    async def _send(self, send: Send) -> Reply | Lost:
        async def trace(event: str, details: Mapping[str, Any]) -> None:
            self._watchdog.sockets.record(event, details)

        try:
            with self._watchdog.watch(send):
                return _reply(await self._http.request(**_request(send, self._gateways), extensions={"trace": trace}))
        except httpx2.RequestError as error:
            return _lost(error)

    def _abort(self, why: str) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._cancel_requests, why)

    def _cancel_requests(self, why: str) -> None:
        self._last_abort = Lost(why)
        self._has_stale_connections = True
        for request in self._requests:
            request.cancel()


async def _close_with_loop(transport: httpx2.AsyncHTTPTransport) -> AsyncGenerator[None, None]:
    """Closes the connections at the end of `asyncio.run`, which closes all started generators and has no other hook."""
    try:
        yield
    finally:
        await transport.aclose()


async def _start_without_finalizer(generator: AsyncGenerator[None, None]) -> None:
    """Starts a generator. With the loop's finalizer, Python warns at its exit if nobody has closed the loop."""
    hooks = sys.get_asyncgen_hooks()
    sys.set_asyncgen_hooks(finalizer=lambda _: None)
    first_step = anext(generator)
    sys.set_asyncgen_hooks(*hooks)
    await first_step


def _request(send: Send, gateways: Gateways) -> dict[str, Any]:
    # the watchdog ends such a wait sooner, unless a load balancer leads it to another gateway
    seconds = min(MAX_TIMEOUTS * gateways.timeout, MAX_SOCKET_SECONDS) if send.progress else send.timeout
    return {
        "method": "GET" if send.body is None else "POST",
        "url": without_key(send.url) + send.path,
        "content": send.body,
        "headers": {**send.headers, **authorization_of(send.url)},
        "timeout": httpx2.Timeout(seconds, connect=min(send.timeout, CONNECT_SECONDS)),
    }


def _reply(response: httpx2.Response) -> Reply:
    return Reply(response.status_code, response.headers, response.content)


def _lost(error: httpx2.RequestError) -> Lost:
    why = f"{type(error).__name__}: {error}" if str(error) else type(error).__name__
    return Lost(why, is_setup_error=any(name in why for name in SETUP_ERRORS))
