"""Runs the real `assay` as a server, and `assay score` for comparison."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

ROOT = Path(__file__).parents[3]
MODEL = ROOT / "tests/golden/gemma2-v4"
LANGUAGE_MODEL = ROOT / "tests/golden/language-model"


def binary() -> Path:
    """Returns the binary of `ASSAY_BINARY`, or the last one that was built. Skips the test if there is none."""
    built = [path for path in ROOT.glob("target/*/assay") if path.is_file()]
    named = os.environ.get("ASSAY_BINARY")
    found = Path(named) if named else max(built, key=lambda path: path.stat().st_mtime, default=None)
    if found is None:
        pytest.skip("NOT TESTED AGAINST ASSAY: no ASSAY_BINARY, and nothing under target/")
    return found


class Assay:
    """`assay up` in its own process."""

    def __init__(  # noqa: PLR0913
        self,
        log: Path,
        port: int = 0,
        model: Path = MODEL,
        judge: str = "",
        keys: Path | None = None,
        *,
        config: Path | None = None,
    ) -> None:
        self.port, self.log = port or free_port(), log
        address = f"127.0.0.1:{self.port}"
        flags = ["--listen", address, "--http", "none", "--log", "info", *(["--judge", judge] if judge else [])]
        flags += ["--keys", str(keys)] if keys else []
        flags += ["--config", str(config)] if config else []
        command: list[str | Path] = [
            binary(),
            "up",
            "--reward" if model.suffix == ".toml" else "--model",
            model,
            *flags,
        ]
        with log.open("wb") as output:
            self.process = subprocess.Popen(command, stdout=output, stderr=subprocess.STDOUT)
        self.url = f"http://{address}"

    def until_ready(self) -> Assay:
        """Waits until the server is ready."""
        end = time.monotonic() + 120
        while not is_listening(self.url):
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < end, self.log.read_text()
            time.sleep(0.05)
        return self

    def freeze(self) -> None:
        """Stops the process: it accepts calls and does not respond."""
        self.process.send_signal(signal.SIGSTOP)

    def kill(self) -> None:
        """Kills the process without a shutdown."""
        self.process.kill()
        self.process.wait()


def is_listening(url: str) -> bool:
    with socket.socket() as connection:
        return connection.connect_ex(("127.0.0.1", int(url.rpartition(":")[2]))) == 0


def wait_until(condition: Callable[[], object]) -> None:
    end = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.05)


def free_port() -> int:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def assay_score(folder: Path, rows: list[dict[str, Any]], *flags: str, model: Path = MODEL) -> list[dict[str, Any]]:
    """Returns the output of `assay score` for these rows."""
    source = folder / "rows.jsonl"
    source.write_text("".join(json.dumps(row) + "\n" for row in rows))
    command: list[str | Path] = [binary(), "score", "--model", model, "--input", source, *flags]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode in (0, 1), done.stderr
    return [json.loads(line) for line in done.stdout.splitlines()]
