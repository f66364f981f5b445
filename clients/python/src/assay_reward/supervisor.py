"""The process between `assay up` and its users. It stops the server when the last of them has gone.

Each user holds a connection to a Unix socket. The system closes it however the user ends, so no signal, thread or
process id is involved. If the supervisor itself is killed, the server ends because its standard input closes.

Users receive lines of JSON, `[kind, text]`:

| kind | text | receiver |
|---|---|---|
| `line`, `bar` | a line of the server's output, or the state of its progress bar | the first user, during the start |
| `ready` | the server's URL | all |
| `ended` | the server's exit status and last output | all |

This file runs as a script, and imports only the standard library.
"""

from __future__ import annotations

import codecs
import contextlib
import json
import os
import re
import select
import selectors
import socket
import subprocess
import sys
import termios
import threading
import tty
from collections import deque
from collections.abc import Iterator
from pathlib import Path

START_POLL_SECONDS = 0.02
EXIT_POLL_SECONDS = 0.25
MAX_STOP_SECONDS = 10.0
MAX_SEND_SECONDS = 5.0
MAX_KEPT_LINES = 20
ESCAPE_SEQUENCE = re.compile(r"\x1b\[[0-9;?]*[A-Za-z]")


class Supervisor:
    """A server and the connections of its users."""

    def __init__(self, listener: socket.socket) -> None:
        self.listener = listener
        self.socket_path = Path(listener.getsockname())
        self.ready_file = self.socket_path.with_suffix(f".{os.getpid()}.url")
        self.starter = listener.accept()[0]
        self.starter.settimeout(MAX_SEND_SECONDS)
        self.users = [self.starter]
        self.url = ""
        self.is_stopping = False
        self.last_lines: deque[str] = deque(maxlen=MAX_KEPT_LINES)
        self.send_lock = threading.Lock()

    def run(self, command: list[str]) -> None:
        """Runs the server until it ends, or until it has no user."""
        self.ready_file.unlink(missing_ok=True)
        try:
            server, output = start([*command, f"--ready-file={self.ready_file}", "--exit-with-stdin"])
        except OSError as error:
            self.stop_listening()
            self.send(self.users, "ended", f"cannot run {command[0]}: {error}")
            return
        reader = threading.Thread(target=self.forward, args=(output,), daemon=True)
        reader.start()

        last_user = self.watch(server)
        self.stop_listening()

        if last_user:
            self.is_stopping = True
            # a server that is still downloading or loading has nothing to finish
            stop(server, MAX_STOP_SECONDS if self.url else 0)
            # the last user waits for this, to know that the model's memory is free
            last_user.close()
            return
        reader.join(MAX_SEND_SECONDS)
        self.send(self.users, "ended", describe_exit(server.returncode, list(self.last_lines)))

    def reported_url(self) -> str:
        """Returns the server's URL, or nothing if it does not serve yet."""
        try:
            return self.ready_file.read_text().strip()
        except FileNotFoundError:
            return ""

    def watch(self, server: subprocess.Popen[bytes]) -> socket.socket | None:
        """Admits users. Returns the last one when it leaves, or None if the server ends first."""
        selector = selectors.DefaultSelector()
        selector.register(self.listener, selectors.EVENT_READ)
        selector.register(self.starter, selectors.EVENT_READ)

        while server.poll() is None:
            if not self.url and (url := self.reported_url()):
                self.url = url
                self.ready_file.unlink(missing_ok=True)
                self.send(self.users, "ready", self.url)

            events = selector.select(EXIT_POLL_SECONDS if self.url else START_POLL_SECONDS)
            readable = [key.fileobj for key, _ in events]
            if self.listener in readable:
                selector.register(self.admit(), selectors.EVENT_READ)
            # users send nothing, so a readable connection is a closed one
            for user in [user for user in self.users if user in readable]:
                selector.unregister(user)
                self.users.remove(user)
                if not self.users:
                    return user
                with self.send_lock:
                    user.close()
        return None

    def admit(self) -> socket.socket:
        """Accepts the connection of a user."""
        user = self.listener.accept()[0]
        user.settimeout(MAX_SEND_SECONDS)
        self.users.append(user)
        if self.url:
            self.send([user], "ready", self.url)
        return user

    def stop_listening(self) -> None:
        """Makes later users start a server of their own."""
        # the path goes first: once the listener is closed, the path may be that of another supervisor
        self.socket_path.unlink(missing_ok=True)
        self.listener.close()
        self.ready_file.unlink(missing_ok=True)

    def forward(self, output: int) -> None:
        """Passes the server's output to the first user during the start, and to standard error afterwards."""
        for kind, text in read_terminal(output):
            if kind == "line":
                self.last_lines.append(text)
            if not self.url:
                self.send([self.starter], kind, text)
            elif kind == "line" and not self.is_stopping:
                with contextlib.suppress(OSError):
                    os.write(2, f"{text}\n".encode())

    def send(self, users: list[socket.socket], kind: str, text: str) -> None:
        """Sends a message to those of the users that are still there."""
        for user in users:
            with self.send_lock, contextlib.suppress(OSError):
                user.sendall(json.dumps([kind, text]).encode() + b"\n")


def start(command: list[str]) -> tuple[subprocess.Popen[bytes], int]:
    """Starts the server. Returns it with the descriptor of its output."""
    try:
        # the server draws progress bars only on a terminal
        output, terminal = os.openpty()
        tty.setraw(terminal, termios.TCSANOW)
    except OSError:
        output, terminal = os.pipe()

    environment = {**os.environ, "TERM": "xterm"}
    server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=terminal, stderr=terminal, env=environment)
    os.close(terminal)
    return server, output


def stop(server: subprocess.Popen[bytes], seconds: float) -> None:
    """Asks the server to end, and kills it if it does not in time."""
    server.terminate()
    try:
        server.wait(seconds)
    except subprocess.TimeoutExpired:
        server.kill()
        server.wait()


def read_terminal(output: int) -> Iterator[tuple[str, str]]:
    """Yields each finished `line` of a terminal, and each state of an unfinished one as a `bar`."""
    decoder = codecs.getincrementaldecoder("utf-8")(errors="replace")
    unfinished = ""
    # on Linux, the end of a terminal is an error
    with contextlib.suppress(OSError):
        while chunk := os.read(output, 1 << 16):
            *lines, unfinished = (unfinished + decoder.decode(chunk)).split("\n")
            yield from (("line", visible(line)) for line in lines)

            unfinished = unfinished.rpartition("\r")[2]
            # a line may be written in several pieces
            if visible(unfinished) and not select.select([output], [], [], START_POLL_SECONDS)[0]:
                yield "bar", visible(unfinished)


def visible(line: str) -> str:
    """Returns the text that a terminal shows for a line."""
    return ESCAPE_SEQUENCE.sub("", line.rstrip("\r").rpartition("\r")[2]).rstrip()


def describe_exit(status: int, lines: list[str]) -> str:
    """Returns the server's error, or its last output if it has reported none."""
    ending = f"was killed by signal {-status}" if status < 0 else f"ended with status {status}"
    first = next((index for index, line in enumerate(lines) if line.startswith("error:")), 0)
    return "\n".join([f"assay up {ending}", *lines[first:]]).strip()


if __name__ == "__main__":
    # the first user may end before the others, so the supervisor is not its child
    if os.fork() == 0:
        Supervisor(socket.socket(fileno=int(sys.argv[1]))).run(sys.argv[2:])
