"""The progress of a start or a run on standard error: in place for terminals and notebooks, as lines for logs."""

from __future__ import annotations

import io
import sys
import time
from typing import TextIO

LOG_INTERVAL_SECONDS = 10.0


class Display:
    """Shows the server's lines, and below them its progress bar or the time that has passed."""

    def __init__(self, model: str, stream: TextIO) -> None:
        self._model = model
        self._stream = stream
        self._in_place = stream.isatty() or type(stream).__module__.startswith("ipykernel")
        self._started = time.monotonic()
        self._next_log = 0.0
        self._bar_width = 0

    @classmethod
    def hidden(cls) -> Display:
        """Returns a display that shows nothing."""
        return cls("", io.StringIO())

    @classmethod
    def on_stderr(cls, model: str = "") -> Display:
        """Returns a display on the current `sys.stderr`."""
        return cls(model, sys.stderr) if sys.stderr else cls.hidden()

    def __enter__(self) -> Display:
        self.show_line(f"starting assay with {self._model}")
        return self

    def __exit__(self, *_: object) -> None:
        self._draw("")

    def show_line(self, text: str) -> None:
        """Shows a line that stays."""
        self._draw("")
        print(text, file=self._stream, flush=True)

    def show_bar(self, text: str) -> None:
        """Shows a line that the next one replaces."""
        if self._in_place:
            self._draw(text)
        elif time.monotonic() >= self._next_log:
            self._next_log = time.monotonic() + LOG_INTERVAL_SECONDS
            self.show_line(text)

    def show_time(self) -> None:
        """Shows that the start goes on while the server is silent."""
        seconds = time.monotonic() - self._started
        if self._in_place or seconds >= LOG_INTERVAL_SECONDS:
            self.show_bar(f"loading {self._model}: {seconds:.0f} s")

    def _draw(self, bar: str) -> None:
        if bar or self._bar_width:
            print(f"\r{bar:{self._bar_width}}", end="" if bar else "\r", file=self._stream, flush=True)
        self._bar_width = len(bar)
