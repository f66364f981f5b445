#!/usr/bin/env python3
"""Measures the processor time that --keep-samples adds to a gateway (Linux).

    tests/benches/scripts/bench-samples.py BINARY

Two servers take turns with the same calls. All scores come from the score cache, so only the gateway works, and it
works less than for new scores. The first groups of a run cost most, because all of them are kept.
"""

import json
import random
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from urllib.parse import urlsplit

MODEL = Path(__file__).resolve().parents[3] / "tests/golden/gemma2-v4"
WORDS = "the answer is that we add both numbers and then check each step of the result again".split()
GROUPS_PER_CALL = 4
CALLS_PER_TURN = 8
TURNS = 32
# with little memory, as few groups are drawn as after 10,000 or more with the default
MEMORY_OF_PHASE = {"first 1,024 groups": "32MiB", "long run": "64KiB"}


@dataclass
class Server:
    pid: int
    connection: HTTPConnection

    def processor_seconds(self) -> float:
        threads = Path(f"/proc/{self.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def take_turn(self, body: bytes, calls: int = CALLS_PER_TURN) -> float:
        """Returns the processor time of some calls."""
        before = self.processor_seconds()
        for _ in range(calls):
            self.connection.request("POST", "/assay/v1/score", body, {"content-type": "application/json"})
            answer = self.connection.getresponse().read()
            assert b'"ok"' in answer and b'"problem"' not in answer, answer
        return self.processor_seconds() - before


@contextmanager
def serve(binary: str, settings: str) -> Iterator[Server]:
    with tempfile.TemporaryDirectory() as folder:
        ready = Path(folder) / "ready"
        config = Path(folder) / "up.toml"
        config.write_text(settings)
        command = [binary, "up", str(MODEL), "--port=0", "--threads=1", f"--ready-file={ready}", "--exit-with-stdin"]
        command.append(f"--config={config}")
        with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
            while not ready.exists():
                assert process.poll() is None, f"{command} has failed"
                time.sleep(0.1)
            yield Server(process.pid, HTTPConnection(urlsplit(ready.read_text().strip()).netloc))


def text(words: int) -> str:
    return " ".join(random.choices(WORDS, k=words))


def measure(binary: str, words: int, memory: str) -> float:
    """Returns the median share of added time."""
    items = [{"prompt": text(words), "responses": [text(words) for _ in range(8)]} for _ in range(GROUPS_PER_CALL)]
    body = json.dumps({"items": items}).encode()

    with serve(binary, "") as plain, serve(binary, f'[samples]\nkeep = true\nmemory = "{memory}"') as keeping:
        for server in (plain, keeping):
            server.take_turn(body, calls=1)
        ratios = []
        for _ in range(TURNS):
            seconds = {server.pid: server.take_turn(body) for server in random.sample([plain, keeping], 2)}
            ratios.append(seconds[keeping.pid] / seconds[plain.pid])
    return median(ratios) - 1


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    random.seed(0)
    for length in (10, 100):
        for phase, size in MEMORY_OF_PHASE.items():
            print(f"8 responses of {length} words, {phase}: {measure(sys.argv[1], length, size):+.1%}", flush=True)
