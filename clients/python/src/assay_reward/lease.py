"""A process's share in a local server: the connection to its `supervisor`. The server ends with the last lease."""

from __future__ import annotations

import abc
import contextlib
import json
import os
import socket
import stat
import subprocess
import sys
import tempfile
import threading
import weakref
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from .display import Display
from .errors import ServerError

REFRESH_SECONDS = 1.0
MAX_RELEASE_SECONDS = 15.0
# the path of a Unix socket has at most 103 bytes on macOS, and ours need 50
MAX_TEMP_FOLDER_BYTES = 52

_connections: weakref.WeakSet[socket.socket] = weakref.WeakSet()


class ServerHandle(abc.ABC):
    """The server or cluster that a client keeps running."""

    @abc.abstractmethod
    def release(self) -> None:
        """Lets it end."""

    @abc.abstractmethod
    def check(self) -> None:
        """Raises ServerError if it is known to have ended."""

    def __deepcopy__(self, _: object) -> ServerHandle:
        return self

    def __reduce__(self) -> tuple[Any, ...]:
        # a pickled client uses the server, but does not keep it running
        return type(None), ()


class Lease(ServerHandle):
    """Keeps a server running until it is released or collected, or until this process ends."""

    def __init__(self, connection: socket.socket) -> None:
        self.url = ""
        self.has_joined = False
        self._connection = connection
        self._received = b""
        self._failure = ""
        self._lock = threading.Lock()
        weakref.finalize(self, connection.close)

    @classmethod
    def acquire(cls, key: str, command: Sequence[str], display: Display) -> Lease:
        """Joins the server with this key, or starts it. Waits until it is ready.

        Raises:
            ServerError: the server cannot start.
        """
        path = private_folder() / f"{key}.sock"
        while True:
            with _locked(path.with_name("lock")):
                joined = _connect(path)
                lease = cls(joined or _start_supervisor(path, command))

            try:
                lease._wait_until_ready(Display.hidden() if joined else display)
            except BaseException:
                lease.release()
                raise
            if lease.url:
                lease.has_joined = joined is not None
                return lease
            if not joined:
                raise ServerError("the process that supervises assay up has ended: see the standard error")
            # the last user of that server left at the same moment

    def release(self) -> None:
        """Gives up this share. If it is the last one, waits until the server has ended."""
        self._failure = self._failure or "the client is closed, and with it the server: call serve() again"
        with self._lock, contextlib.suppress(OSError), self._connection:
            self._connection.shutdown(socket.SHUT_WR)
            self._connection.settimeout(MAX_RELEASE_SECONDS)
            while self._connection.recv(1 << 16):
                pass

    def check(self) -> None:
        """Raises ServerError if the server is known to have ended."""
        with self._lock, contextlib.suppress(OSError):
            self._connection.setblocking(False)
            while not self._failure:
                kind, text = self._receive()
                if kind in ("ended", "closed"):
                    self._failure = text
        if self._failure:
            raise ServerError(self._failure)

    def _wait_until_ready(self, display: Display) -> None:
        """Shows the progress until `url` is known, or until the supervisor has gone."""
        self._connection.settimeout(REFRESH_SECONDS)
        with display:
            while True:
                try:
                    kind, text = self._receive()
                except TimeoutError:
                    display.show_time()
                    continue

                match kind:
                    case "line":
                        display.show_line(text)
                    case "bar":
                        display.show_bar(text)
                    case "ended":
                        raise ServerError(text)
                    case "ready":
                        self.url = text
                        return
                    case _:
                        return

    def _receive(self) -> tuple[str, str]:
        """Returns the kind and the text of the next message. The kind is `closed` if there will be none."""
        while b"\n" not in self._received:
            try:
                chunk = self._connection.recv(1 << 16)
            except ConnectionError:
                chunk = b""
            if not chunk:
                return "closed", "the process that supervises assay up has ended, and with it the server"
            self._received += chunk

        line, _, self._received = self._received.partition(b"\n")
        kind, text = json.loads(line)
        return kind, text


def private_folder() -> Path:
    """Returns the folder of this user's sockets and secrets."""
    parent = tempfile.gettempdir()
    if len(os.fsencode(parent)) > MAX_TEMP_FOLDER_BYTES:
        parent = "/tmp"
    folder = Path(parent, f"assay-reward-{os.getuid()}")
    folder.mkdir(mode=0o700, exist_ok=True)

    # whoever can write here can answer in place of the server
    status = folder.lstat()
    if not stat.S_ISDIR(status.st_mode) or status.st_uid != os.getuid() or status.st_mode & 0o077:
        raise ServerError(f"{folder} is not a private folder of this user: remove it, or set TMPDIR")
    return folder


@contextlib.contextmanager
def _locked(path: Path) -> Iterator[None]:
    import fcntl  # noqa: PLC0415 - Windows lacks it, and can use the rest of the package

    with path.open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        try:
            yield
        finally:
            fcntl.flock(file, fcntl.LOCK_UN)


def _connect(path: Path) -> socket.socket | None:
    """Connects to a supervisor. Returns None if none listens."""
    connection = socket.socket(socket.AF_UNIX)
    _connections.add(connection)
    try:
        connection.connect(str(path))
    except (FileNotFoundError, ConnectionError):
        connection.close()
        return None
    return connection


def _start_supervisor(path: Path, command: Sequence[str]) -> socket.socket:
    """Starts a supervisor, and returns the connection of its first user."""
    path.unlink(missing_ok=True)
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(path))
        listener.listen(socket.SOMAXCONN)
        # connected before the supervisor exists, so that it also notices a user that is killed at once
        connection = _connect(path)
        if connection is None:
            raise ServerError(f"cannot connect to {path}: set TMPDIR to a local folder")

        script = Path(__file__).with_name("supervisor.py")
        subprocess.run(
            [sys.executable, "-I", "-S", script, str(listener.fileno()), *command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            pass_fds=[listener.fileno()],
            # Ctrl-C in a notebook, or the end of one rank, must not reach the server
            start_new_session=True,
            check=False,
        )
    return connection


def _close_inherited_connections() -> None:
    """Keeps forked workers, which can outlive a killed parent, from keeping its server."""
    for connection in _connections:
        connection.close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_close_inherited_connections)
