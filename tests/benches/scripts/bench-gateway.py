#!/usr/bin/env python3
"""Compares the processor time that the gateways of two releases take for a plain conversation (Linux; needs etcd).

    tests/benches/scripts/bench-gateway.py BINARY_BEFORE BINARY

The gateways share one shard and take turns with the same calls. A second gateway of the earlier release shows the noise.
"""

import json
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from statistics import median

MODEL = Path(__file__).resolve().parents[3] / "tests/golden/gemma2-v4"
WORDS = "the of and to in is that it for on with as was by at from apples many three number".split()
ROWS_PER_TURN = 16
TURNS = 150

Rows = list[dict[str, object]]


@dataclass
class Gateway:
    pid: int
    address: str

    def processor_seconds(self) -> float:
        # the clock that clock_getcpuclockid(3) returns; it also counts threads that have ended
        return time.clock_gettime((~self.pid << 3) | 2)

    def post_each(self, path: str, bodies: Rows) -> None:
        with closing(HTTPConnection(self.address)) as connection:
            for body in bodies:
                connection.request("POST", path, json.dumps(body), {"content-type": "application/json"})
                response = connection.getresponse()
                answer = response.read()
                assert response.status == 200 and b'"problem"' not in answer, answer

    def stream(self, client: str, rows: Rows) -> None:
        lines = "\n".join(map(json.dumps, rows)).encode()
        subprocess.run([client, "score", "--endpoint", self.address], input=lines, check=True, capture_output=True)


Route = Callable[[Gateway, Rows], None]


def free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def start(stack: ExitStack, *command: str) -> int:
    process = stack.enter_context(subprocess.Popen(command))
    stack.callback(process.kill)
    return process.pid


def start_cluster(stack: ExitStack, binaries: list[str]) -> list[Gateway]:
    """Starts etcd, a shard of the first binary, and a gateway of each."""
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    etcd = f"http://{free_address()}"
    urls = [f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", "--listen-peer-urls=http://127.0.0.1:0"]
    start(stack, "etcd", f"--data-dir={folder}", "--logger=zap", "--log-level=fatal", *urls)

    flags = [f"--model={MODEL}", f"--etcd={etcd}", "--http=none", "--log=error"]
    start(stack, binaries[0], "shard", *flags, f"--listen={free_address()}", "--threads=1")
    gateways = []
    for binary in binaries:
        address = free_address()
        gateways.append(Gateway(start(stack, binary, "gateway", *flags, f"--listen={address}"), address))
        # the client waits until the gateway is ready
        gateways[-1].stream(binaries[0], new_rows())
    return gateways


def message(role: str, words: int) -> dict[str, str]:
    return {"role": role, "content": " ".join(random.choices(WORDS, k=words))}


def new_rows() -> Rows:
    return [{"messages": [message("user", 40), message("assistant", 80)]} for _ in range(ROWS_PER_TURN)]


def measure(gateways: list[Gateway], route: Route) -> list[float]:
    """Returns the median ratio of each further gateway's time to that of the first."""
    turns = []
    for _ in range(TURNS):
        rows = new_rows()
        seconds = {}
        for gateway in random.sample(gateways, len(gateways)):
            earlier = gateway.processor_seconds()
            route(gateway, rows)
            seconds[gateway.pid] = gateway.processor_seconds() - earlier
        turns.append(seconds)
    return [median(turn[gateway.pid] / turn[gateways[0].pid] for turn in turns) for gateway in gateways[1:]]


def main(before: str, binary: str) -> None:
    routes: dict[str, Route] = {
        "REST, one row": lambda gateway, rows: gateway.post_each("/assay/v1/score", [{"items": [row]} for row in rows]),
        "REST, a batch": lambda gateway, rows: gateway.post_each("/assay/v1/score", [{"items": rows}]),
        "/classify": lambda gateway, rows: gateway.post_each("/classify", rows),
        "gRPC stream": lambda gateway, rows: gateway.stream(before, rows),
    }
    with ExitStack() as stack:
        gateways = start_cluster(stack, [before, before, binary])
        for name, route in routes.items():
            noise, ratio = measure(gateways, route)
            print(f"{name:14} {ratio - 1:+6.1%} (noise {noise - 1:+.1%})", flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    random.seed(0)
    main(*sys.argv[1:])
