"""A hub on loopback that serves one folder under any name, slowly enough for a progress bar."""

from __future__ import annotations

import contextlib
import hashlib
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

COMMIT = "1" * 40


class Hub(ThreadingHTTPServer):
    """Waits `pause` seconds in the middle of the weights."""

    def __init__(self, folder: Path, pause: float = 0.5) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.folder = folder
        self.pause = pause
        self.is_sending = threading.Event()
        self.is_closed = threading.Event()
        self.url = f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.is_closed.set()
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    server: Hub

    def log_message(self, format: str, *args: Any) -> None:  # noqa: A002
        pass

    def do_HEAD(self) -> None:
        self.send_head()

    def do_GET(self) -> None:
        data = self.send_head()
        with contextlib.suppress(ConnectionError):
            self.wfile.write(data[: len(data) // 2])
            if self.path.endswith(".safetensors"):
                self.server.is_sending.set()
                self.server.is_closed.wait(self.server.pause)
            self.wfile.write(data[len(data) // 2 :])

    def send_head(self) -> bytes:
        """Sends the status and the headers, and returns the body."""
        files = {file.name: file for file in self.server.folder.iterdir()}
        name = self.path.rpartition("/")[2]
        if self.path.startswith("/api/"):
            data = json.dumps({"sha": COMMIT, "siblings": [{"rfilename": name} for name in files]}).encode()
        else:
            data = files[name].read_bytes() if name in files else b""

        self.send_response(200 if data else 404)
        self.send_header("content-length", str(len(data)))
        self.send_header("etag", f'"{hashlib.sha256(data).hexdigest()}"')
        self.send_header("x-repo-commit", COMMIT)
        self.end_headers()
        return data
