#!/usr/bin/env python3
"""Measures the host's part of `assay models sleep` and `wake` in bf16, on the fake driver of tests/gpu/fake.

The fake does its allocations, copies and kernels in the calling thread, and logs their times. The rest is the host's.
"""

import argparse
import contextlib
import io
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from dataclasses import astuple, dataclass
from itertools import pairwise
from pathlib import Path
from typing import Any

import work
from processes import Processes

SMALL_MODEL = Path("tests/golden/gemma2-v5")
LARGE_SHAPE = dict(
    work.SMALL, hidden_size=1024, intermediate_size=4096, num_hidden_layers=120, num_attention_heads=8,
    num_key_value_heads=8, head_dim=128, vocab_size=4096,
)  # fmt: skip
# the fake takes seconds for each step of the large model
LARGE_FLAGS = ["--max-batch-tokens", "64", "--prefix-cache", "0"]
LARGE_CASES = {
    "one GPU, one thread": ["--device", "cuda", "--threads", "1"],
    "one GPU, two threads": ["--device", "cuda", "--threads", "2"],
    "two GPUs, two threads": ["--device", "cuda", "--threads", "2", "--replicas", "2"],
    "CPU, two threads": ["--threads", "2"],
}
ROW = {"input_ids": [2, 30, 40, 50]}
COMPILER = "c++ -shared -fPIC -std=c++17 -O3 -march=native -ffp-contract=off -pthread -I crates/model/kernels".split()


@dataclass
class Times:
    """The seconds of a command. With two GPUs, the fake's work on one hides the host's work for the other."""

    host: float
    reading: float
    """The part of the host's time that lies between two copies: it reads and checks the next panel of weights."""
    allocations: float
    copies: float
    kernels: float


@dataclass
class Server:
    assay: str
    gateway: Any
    pid: int
    """The process with the ranks."""

    def score(self) -> float:
        return float(self.gateway.score([ROW])[0]["score"])

    def usage(self) -> str:
        status = dict(line.split(":", 1) for line in Path(f"/proc/{self.pid}/status").read_text().splitlines())
        megabytes = int(status["RssAnon"].split()[0]) / 1000
        return f"{megabytes:.0f} MB, {int(status['Threads'])} threads, {len(os.listdir(f'/proc/{self.pid}/fd'))} files"

    def measure(self, action: str, expected_score: float | None = None) -> Times:
        """Runs `assay models ACTION`, and then a call if a score is expected."""
        timeline = Path(os.environ["FAKE_CUDA_TIMELINE"])
        offset = timeline.stat().st_size
        start = time.monotonic()
        subprocess.run([self.assay, "models", action, "--endpoint", self.gateway.address], check=True, capture_output=True)
        if expected_score is not None and self.score() != expected_score:
            raise RuntimeError("the score has changed")
        seconds = time.monotonic() - start

        spans = read_spans(timeline, offset)
        fake = {"allocation": 0.0, "copy": 0.0, "kernel": 0.0}
        for begin, end, name in spans:
            fake[name if name in fake else "kernel"] += end - begin
        reading = sum(max(0.0, later[0] - span[1]) for span, later in pairwise(spans) if span[2] == later[2] == "copy")
        return Times(seconds - covered_seconds(spans), reading, *fake.values())


def read_spans(timeline: Path, offset: int) -> list[tuple[float, float, str]]:
    with timeline.open() as file:
        file.seek(offset)
        return sorted((int(begin) / 1e6, int(end) / 1e6, name) for _, _, begin, end, name in map(str.split, file))


def covered_seconds(spans: list[tuple[float, float, str]]) -> float:
    seconds = 0.0
    covered_until = 0.0
    for begin, end, _ in spans:
        seconds += max(0.0, end - max(begin, covered_until))
        covered_until = max(covered_until, end)
    return seconds


def install_fakes(folder: Path) -> None:
    driver = folder / "libcuda.so.1"
    sources = ["tests/gpu/fake/cuda.cpp", "crates/model/kernels/host.cpp"]
    subprocess.run([*COMPILER, *sources, "-o", driver], check=True)
    subprocess.run([*COMPILER, "tests/gpu/fake/cublaslt.cpp", driver, "-o", folder / "libcublasLt.so.13"], check=True)
    os.environ.update(LD_LIBRARY_PATH=str(folder), FAKE_CUDA_TIMELINE=str(folder / "timeline"), FAKE_CUDA_BLOCKING="1")
    os.environ.update(FAKE_CUDA_DEVICES="2", FAKE_CUDA_MEMORY=str(8 << 30))


def write_large_model(folder: Path) -> int:
    """Returns the size of its weights."""
    size: int = work.write_checkpoint(str(folder), LARGE_SHAPE, 1)
    next(folder.glob("*.safetensors")).rename(folder / "model.safetensors")
    for name in ("tokenizer.json", "tokenizer_config.json", "chat_template.jinja"):
        shutil.copy(SMALL_MODEL / name, folder)
    return size


@contextlib.contextmanager
def serve(assay: str, model: Path, flags: list[str], has_etcd: bool) -> Iterator[Server]:
    Path(os.environ["FAKE_CUDA_TIMELINE"]).write_text("")
    processes = Processes(assay)
    try:
        if has_etcd:
            etcd = processes.start_etcd()
            gateway = processes.start_gateway("gateway", model, "--etcd", etcd)
            processes.start_shard("shard", model, "--etcd", etcd, *flags)
        else:
            gateway = processes.start_gateway("up", model, *flags)
        processes.wait_until(lambda: gateway.ready_replicas() == (2 if "--replicas" in flags else 1))
        yield Server(assay, gateway, processes.running["shard" if has_etcd else "up"].pid)
    finally:
        # it would print the logs
        with contextlib.redirect_stdout(io.StringIO()):
            processes.__exit__()


def report(name: str, rounds: list[Times], size: int | None = None) -> None:
    medians = [statistics.median(column) for column in zip(*map(astuple, rounds), strict=True)]
    rate = f"{size / 1e9 / (medians[1] or medians[0]):6.2f} GB/s" if size else ""
    print(f"{name:36}{''.join(f'{seconds:12.3f}' for seconds in medians)}{rate}", flush=True)


def measure_large(assay: str, model: Path, size: int, case: str, rounds: int) -> None:
    with serve(assay, model, [*LARGE_FLAGS, *LARGE_CASES[case]], has_etcd=False) as server:
        sleeps, wakes = zip(*[(server.measure("sleep"), server.measure("wake")) for _ in range(rounds)], strict=True)
    report(f"{case}: sleep", list(sleeps))
    report(f"{case}: wake", list(wakes), None if "--replicas" in LARGE_CASES[case] else size)


def measure_cycles(assay: str, cycles: int) -> None:
    flags = ["--device", "cuda", "--max-batch-tokens", "192", "--prefix-cache", "64MiB"]
    sleeps = []
    wakes = []
    with serve(assay, SMALL_MODEL, flags, has_etcd=True) as server:
        score = server.score()
        for cycle in range(1, cycles + 1):
            sleeps.append(server.measure("sleep"))
            wakes.append(server.measure("wake", score))
            if cycle % max(1, cycles // 4) == 0:
                print(f"after {cycle} cycles, the shard has {server.usage()}", flush=True)
    report("tiny model, etcd: sleep", sleeps)
    report("tiny model, etcd: wake and score", wakes)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", help="paths of builds of assay with CUDA")
    parser.add_argument("--cycles", type=int, default=200, help="wakes of the tiny model")
    parser.add_argument("--rounds", type=int, default=5, help="wakes of the large model in each case")
    parser.add_argument("--cases", nargs="*", choices=LARGE_CASES, default=list(LARGE_CASES))
    args = parser.parse_args()

    with tempfile.TemporaryDirectory() as temporary:
        folder = Path(temporary)
        install_fakes(folder)
        size = write_large_model(folder / "model") if args.cases else 0
        columns = "".join(f"{name:>12}" for name in ("host", "reading", "allocations", "copies", "kernels"))
        for assay in args.binaries:
            print(f"\n{assay}, {size / 1e9:.2f} GB\n{'medians in seconds':36}{columns}", flush=True)
            measure_cycles(assay, args.cycles)
            for case in args.cases:
                measure_large(assay, folder / "model", size, case, args.rounds)


if __name__ == "__main__":
    main()
