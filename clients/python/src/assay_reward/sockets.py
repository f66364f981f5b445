"""The sockets below the connections to one gateway, which httpx2 shows only to a request's `trace`."""

from __future__ import annotations

import contextlib
import socket
import sys
import threading
import weakref
from collections.abc import Mapping
from typing import Any

# Linux reaches this after about 6 s without an acknowledgement. A host that leaves a body unread still acknowledges.
MAX_RETRANSMITS = 5


class OpenSockets:
    """Follows the sockets of a pool of connections. Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_stream = weakref.WeakKeyDictionary[object, socket.socket]()

    def record(self, event: str, details: Mapping[str, Any]) -> None:
        """Takes an event of a request's trace."""
        if event.endswith(("connect_tcp.complete", "start_tls.complete")):
            stream = details["return_value"]
            with self._lock:
                self._by_stream[stream] = stream.get_extra_info("socket")

    def has_dead_peer(self) -> bool:
        """Returns True if a host no longer acknowledges data. Only Linux tells."""
        with self._lock:
            return any(_retransmits(connection) >= MAX_RETRANSMITS for connection in self._by_stream.values())

    def shut_down(self) -> None:
        """Ends the blocking reads and writes of all threads."""
        with self._lock:
            for connection in self._by_stream.values():
                with contextlib.suppress(OSError):  # already closed
                    # the method of a TLS socket would also drop the state that its reader uses
                    socket.socket.shutdown(connection, socket.SHUT_RDWR)
            self._by_stream.clear()


def _retransmits(connection: socket.socket) -> int:
    if sys.platform == "linux":
        with contextlib.suppress(OSError, ValueError):  # already closed
            _state, _congestion, retransmits = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 3)
            return retransmits
    return 0
