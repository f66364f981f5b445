#!/usr/bin/env python3
"""Measures the processor time that the watching of runs costs a gateway (Linux).

    tests/benches/scripts/bench-watch.py BINARY [EARLIER_BINARY]

All scores come from the cache, so the gateway does the least other work. The servers take turns, and the ratios are
medians over the rounds.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

MODEL = Path(__file__).resolve().parents[3] / "demo/word-problems"
CHECK = '[checks.right]\ncolumn = "right"'
ROUNDS = 15
# the responses in a call, and the calls in a round
WORKLOADS = {8: 150, 1: 400}


class Server:
    """`assay up` with a reward file."""

    def __init__(self, stack: ExitStack, binary: str, tables: str) -> None:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        (folder / "reward.toml").write_text(f'model = "{MODEL}"\n{tables}')
        flags = ["--reward=reward.toml", "--port=0", "--ready-file=ready", "--threads=1", "--log=error"]
        self.process = stack.enter_context(subprocess.Popen([os.path.abspath(binary), "up", *flags], cwd=folder))
        stack.callback(self.process.terminate)
        while not (folder / "ready").exists():
            assert self.process.poll() is None, "the server has not started"
            time.sleep(0.1)
        self.address = (folder / "ready").read_text().strip().removeprefix("http://")

    def seconds(self) -> float:
        """Returns the processor time of all threads so far."""
        threads = Path(f"/proc/{self.process.pid}/task").glob("*/schedstat")
        return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9

    def measure(self, responses: int, calls: int) -> float:
        """Returns the processor time of one call."""
        texts = [f"Jane has 12 apples, and gives away {number}. " * 10 for number in range(responses)]
        connection = HTTPConnection(self.address)
        start = self.seconds()
        for call in range(calls):
            row = {"prompt": "How many are left?", "responses": texts, "right": [call % 2] * responses}
            body = json.dumps({"items": [row]}).encode()
            connection.request("POST", "/assay/v1/score", body, {"content-type": "application/json"})
            assert connection.getresponse().read().count(b'"ok"') == responses
        connection.close()
        return (self.seconds() - start) / calls


def main(binary: str, earlier: str | None = None) -> None:
    """Prints the time of each server, and its ratio to the first."""
    with ExitStack() as stack:
        servers = {"earlier": Server(stack, earlier, "")} if earlier else {}
        servers |= {"without a check": Server(stack, binary, ""), "with a check": Server(stack, binary, CHECK)}
        for responses, calls in WORKLOADS.items():
            rounds = [[server.measure(responses, calls) for server in servers.values()] for _ in range(ROUNDS)]
            for index, name in enumerate(servers):
                micros = 1e6 * median(times[index] for times in rounds)
                ratio = median(times[index] / times[0] for times in rounds)
                print(f"calls of {responses}  {name:16} {micros:6.0f} µs  {ratio:.3f}")


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(*sys.argv[1:])
