"""A fake gateway over real sockets. Scores follow from the text, and faults can be injected."""

from __future__ import annotations

import contextlib
import json
import socket
import threading
import time
import zlib
from collections import deque
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

Fault = Callable[["Handler"], None]


class Gateway(ThreadingHTTPServer):
    """Applies the next injected fault to each call; without faults it returns scores."""

    daemon_threads = True
    block_on_close = False
    request_queue_size = 128

    def __init__(self, port: int = 0) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.faults: deque[Fault] = deque()
        self.calls: list[dict[str, Any]] = []
        self.headers: list[dict[str, str]] = []
        self.peers: set[tuple[str, int]] = set()
        self.sockets: set[socket.socket] = set()
        self.score: Callable[[str], dict[str, Any]] = scored
        self.models: list[dict[str, Any]] = [
            {"name": "fake", "generation": 1, "fingerprint": "f1", "max_length": 64, "replicas_ready": 1}
        ]
        self.waits: list[dict[str, str]] = []
        self.identity: dict[str, Any] = {}
        self.listing_fault: Fault | None = None
        self.largest = 8 << 20
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def kill(self) -> None:
        """Breaks all connections, like a killed process."""
        self.shutdown()
        self.server_close()
        for connection in list(self.sockets):
            with contextlib.suppress(OSError):  # already closed
                connection.shutdown(socket.SHUT_RDWR)


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: Gateway

    def setup(self) -> None:
        super().setup()
        self.server.sockets.add(self.connection)
        self.server.peers.add(self.client_address)

    def handle(self) -> None:
        with contextlib.suppress(ConnectionError):  # the run was stopped
            super().handle()

    def finish(self) -> None:
        self.server.sockets.discard(self.connection)
        super().finish()

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002
        pass

    def do_GET(self) -> None:
        server = self.server
        if server.listing_fault:
            server.listing_fault(self)
            return
        self.answer(200, {"models": server.models, "largest_message": server.largest, "waits": server.waits})

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["content-length"]))
        if len(body) < int(self.headers["content-length"]):
            return  # the run was stopped
        self.server.headers.append({name.lower(): text for name, text in self.headers.items()})
        if self.server.faults:
            self.server.faults.popleft()(self)
            return
        call = json.loads(body)
        if self.path.endswith("/tokenize"):
            result = {"status": "ok", "text": json.dumps(call["items"]), "ids": []}
            self.answer(200, {"items": [{"results": [result]}]})
            return
        self.server.calls.append(call)
        items = [{"results": [self.server.score(text) for text in texts(row)]} for row in call["items"]]
        self.answer(200, answer_of(items) | self.server.identity, x_request_id=self.headers["x-request-id"])

    def answer(self, status: int, body: object, **headers: str) -> None:
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        self.send_response(status)
        for name, text in {"content-type": "application/json", "content-length": str(len(data)), **headers}.items():
            self.send_header(name.replace("_", "-"), text)
        self.end_headers()
        self.wfile.write(data)


def answer_of(items: list[Any]) -> dict[str, Any]:
    return {"items": items, "timing": {"queue_seconds": 0.0, "compute_seconds": 0.0}, "reader_version": 6}


def texts(row: dict[str, Any]) -> list[str]:
    """Returns a distinct text for each conversation of a row."""
    if "responses" in row:
        return [json.dumps([row["prompt"], response]) for response in row["responses"]]
    if "rejected" in row:
        return [json.dumps([row.get("prompt"), row[name]]) for name in ("chosen", "rejected")]
    return [json.dumps({name: row[name] for name in row if name != "rubric"})]


def scored(text: str) -> dict[str, Any]:
    return {"status": "ok", "score": number(text), "tokens": len(text), "fingerprint": "f1", "generation": 1}


def judged(text: str, **verdict: Any) -> dict[str, Any]:
    """Returns a result of a judge. `verdict` changes the first of its two criteria."""
    unnamed = {"value": 0.25, "label_mass": 0.5, "probabilities": [0.25, 0.75]}
    return scored(text) | {"criteria": [unnamed | {"name": "right"} | verdict, unnamed]}


def number(text: str) -> float:
    """Returns the score of a text."""
    return zlib.crc32(text.encode()) % 4096 / 64


def failed(status: str, code: str = "") -> dict[str, Any]:
    problem = {"code": code or status, "path": "messages[0]", "message": "no score"}
    return {"status": status, "score": None, "tokens": 0, "problem": problem}


# === faults ===


def refuse(status: int, code: str = "", **headers: str) -> Fault:
    """Returns an error in the gateway's format, or in that of a proxy if there is no code."""
    error = {"error": {"code": code, "path": "", "message": "a message"}} if code else b"<html>"
    return lambda handler: handler.answer(status, error, **headers)


def garbage(handler: Handler) -> None:
    handler.answer(200, b"<html>hello</html>")


def drop(handler: Handler) -> None:
    """Closes the connection without a response."""
    handler.connection.shutdown(socket.SHUT_RDWR)


def cut(handler: Handler) -> None:
    """Closes the connection in the middle of the response."""
    handler.send_response(200)
    handler.send_header("content-length", "1000")
    handler.end_headers()
    handler.wfile.write(b'{"items": [{"results": [{"status": "ok", "score": 1.5')
    handler.wfile.flush()
    handler.connection.shutdown(socket.SHUT_RDWR)


def hang(handler: Handler) -> None:
    time.sleep(10)


def hold(handler: Handler) -> None:
    """Does not respond until the client closes the connection."""
    handler.rfile.read()
