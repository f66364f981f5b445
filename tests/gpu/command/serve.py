#!/usr/bin/env python3
"""Use the command `assay` as a lab does, for run C of ../run.py. Prints findings as JSON lines.

    up            a model in `assay up`: scores in every kind of batch, speed, two tenants, sleep and wake
    cluster       the same scores through etcd and two replicas, of which one is killed
    ranks         two ranks in two processes, each of which is killed once
    checkpoints   all golden checkpoints, adapters and judges below a folder, in `assay score`

The folder of a model has an expected.json, as the golden checkpoints have.
"""

import argparse
import json
import os
import signal
import subprocess
import sys
import tempfile
import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from pathlib import Path

from processes import Gateway, Json, Processes, report

STEP_TOKENS = 8192
GROUP_SIZE = 8
REAL_PAIRS = 50
JUDGED_ROW = {"prompt": "Why does ice float?", "response": "It is less dense.", "rubric": ["It mentions density."]}


def read_expected(folder: Path) -> list[Json]:
    expected: list[Json] = json.loads((folder / "expected.json").read_text())
    return expected


def rows_of(expected: list[Json]) -> list[Json]:
    """Returns the input rows: messages where there are any, so that the gateway tokenizes them."""
    return [{key: row[key]} for row in expected for key in ["messages" if "messages" in row else "input_ids"]]


def report_scores(name: str, results: list[Json], **evidence: int) -> None:
    report(
        name=name,
        scores=[result["score"] for result in results],
        tokens=[result["tokens"] for result in results],
        reused_tokens=sum(result.get("reused_tokens", 0) for result in results),
        **evidence,
    )


def report_expected(expected: list[Json]) -> None:
    rows = [{**row, "tokens": len(row["input_ids"]), "is_long": "messages" not in row} for row in expected]
    report(expected=[{key: row[key] for key in row if key not in ("messages", "input_ids")} for row in rows])


def compute_flags(args: argparse.Namespace) -> list[str]:
    return ["--device", args.device, *(["--dtype", args.dtype] if args.dtype else [])]


# === one server ===


def bench(args: argparse.Namespace, gateway: Gateway, name: str, *flags: object) -> None:
    with tempfile.NamedTemporaryFile() as figures:
        # without a warm-up, the measurement has no step that began before it
        words = [args.assay, "bench", "--endpoint", gateway.address, "--warmup", "0", "--json", figures.name, *flags]
        subprocess.run([str(word) for word in words], stdout=subprocess.DEVNULL, check=True)
        report(name=name, bench=json.load(figures))


def measure_speed(args: argparse.Namespace, gateway: Gateway) -> None:
    vocab = json.loads((args.model / "config.json").read_text())["vocab_size"]
    duration = f"{round(1000 * args.seconds)}ms"
    for length in args.lengths:
        calls = max(2, 3 * STEP_TOKENS // length) if args.device != "cpu" else 2
        load = ["--tokens", length, "--vocab", vocab, "--concurrency", calls, "--duration", duration]
        bench(args, gateway, f"{length} tokens", *load)

    words = args.lengths[0] // 4
    short_calls = ["--tokens", words, "--vocab", vocab, "--concurrency", 1, "--tenant", "other"]
    bench(args, gateway, "a short call", *short_calls, "--duration", f"{round(100 * args.seconds)}ms")

    groups = ["--group", GROUP_SIZE, "--prompt-tokens", words, "--tokens", f"{words // 2}..{3 * words}"]
    step = [*groups, "--batch", 1 + words // 16, "--concurrency", 1, "--duration", "1ms"]
    with ThreadPoolExecutor() as threads:
        stepping = threads.submit(bench, args, gateway, "an RL step", *step)
        bench(args, gateway, "a second tenant", *short_calls, "--duration", f"{round(600 * args.seconds)}ms")
        stepping.result()


def used_gpu_memory(device: str) -> str:
    if device == "cpu":
        return "no GPU"
    query = ["nvidia-smi", "--query-gpu=memory.used", "--format=csv,noheader"]
    return ", ".join(subprocess.check_output(query, text=True).splitlines())


def up(args: argparse.Namespace, processes: Processes) -> None:
    expected = read_expected(args.model)
    report_expected(expected)
    rows = rows_of(expected)

    start = time.monotonic()
    gateway = processes.start_gateway("up", args.model, *compute_flags(args))
    processes.wait_until(lambda: gateway.ready_replicas() == 1)
    gateway.score(rows[:1], "first")
    report(name="start", seconds=time.monotonic() - start, memory=used_gpu_memory(args.device))

    # tenants share no prefixes
    report_scores("alone", [result for row in rows for result in gateway.score([row], "alone")])
    report_scores("in groups", gateway.score(rows))
    report_scores("after a cached prefix", gateway.score(rows))
    measure_speed(args, gateway)

    for action in ("sleep", "wake"):
        start = time.monotonic()
        subprocess.run([args.assay, "models", action, "--endpoint", gateway.address], stdout=sys.stderr, check=True)
        report(name=action, seconds=time.monotonic() - start, memory=used_gpu_memory(args.device))
    report_scores("after wake", gateway.score(rows))


# === clusters ===


def cluster(args: argparse.Namespace, processes: Processes) -> None:
    """The steps are small, so that the long conversations take several."""
    expected = read_expected(args.model)
    rows = rows_of(expected)
    step_tokens = max(len(row["input_ids"]) for row in expected) // 3

    etcd = processes.start_etcd()
    gateway = processes.start_gateway("gateway", args.model, "--etcd", etcd)
    for replica in ("a", "b"):
        sizes = ["--max-batch-tokens", step_tokens, "--prefix-cache", "64MiB" if args.device == "cpu" else "8GiB"]
        processes.start_shard(replica, args.model, "--etcd", etcd, "--replica", replica, *compute_flags(args), *sizes)
    processes.wait_until(lambda: gateway.ready_replicas() == 2)

    with ThreadPoolExecutor(64) as threads:
        calls = [threads.submit(gateway.score, rows[i : i + GROUP_SIZE]) for i in range(0, len(rows), GROUP_SIZE)]
        processes.wait_until(lambda: bool(wait(calls, timeout=1, return_when=FIRST_COMPLETED).done))
        processes.kill("b")
        open_calls = sum(not call.done() for call in calls)
        report_scores("after a kill", [result for call in calls for result in call.result()], open_calls=open_calls)
    processes.wait_until(lambda: gateway.ready_replicas() == 1)
    report(status=gateway.call("/api/status")["models"][0])

    if args.pairs:
        pairs = [json.loads(line) for line in args.pairs.read_text().splitlines()]
        start = time.monotonic()
        # Gemma's template has no system prompt
        results = gateway.score([pair for pair in pairs if pair["prompt"][0]["role"] != "system"][:REAL_PAIRS])
        tokens = sum(result["tokens"] for result in results)
        report(name="real pairs", conversations=len(results), tokens=tokens, seconds=time.monotonic() - start)


def ranks(args: argparse.Namespace, processes: Processes) -> None:
    expected = read_expected(args.model)
    report_expected(expected)
    rows = rows_of(expected)
    devices = [f"cuda:{gpu}" for gpu in args.device[5:].split(",")] if args.device != "cpu" else ["cpu", "cpu"]

    def start_rank(rank: int) -> None:
        flags = ["--tensor-parallel", 2, "--ranks", f"{rank}..{rank + 1}", "--device", devices[rank], "--dtype", "f32"]
        processes.start_shard(f"rank-{rank}", args.model, "--etcd", etcd, "--prefix-cache", "0", *flags)

    etcd = processes.start_etcd()
    gateway = processes.start_gateway("gateway", args.model, "--etcd", etcd)
    start_rank(0)
    start_rank(1)
    processes.wait_until(lambda: gateway.ready_replicas() == 1)
    report_scores("two ranks", gateway.score(rows))

    for rank in (1, 0):
        # The other rank begins a step, and waits for the stopped one in a collective operation.
        processes.running[f"rank-{rank}"].send_signal(signal.SIGSTOP)
        with ThreadPoolExecutor() as threads:
            call = threads.submit(gateway.score, rows)
            time.sleep(0.5)
            processes.kill(f"rank-{rank}")
            start = time.monotonic()
            processes.wait_until(lambda: gateway.ready_replicas() == 0)
            report(killed=rank, seconds=time.monotonic() - start)

            start_rank(rank)
            processes.wait_until(call.done)
            report_scores(f"after a kill of rank {rank}", call.result())


# === small checkpoints ===


def checkpoints(args: argparse.Namespace, _: Processes) -> None:
    def score(folder: Path, rows: list[Json], *flags: str) -> None:
        words = [args.assay, "score", "--model", folder, "--device", args.device, "--threads", "2", *flags]
        lines = "".join(json.dumps(row) + "\n" for row in rows)
        done = subprocess.run(words, input=lines, capture_output=True, text=True)
        scores = [score for line in done.stdout.splitlines() for score in json.loads(line)["scores"]]
        problem = done.stderr.strip()[-600:] if done.returncode else None
        report(checkpoint=" ".join([folder.name, *flags]), scores=scores, problem=problem)

    def first_rows(folder: Path) -> list[Json]:
        return [{"input_ids": row["input_ids"]} for row in read_expected(folder)[:2]]

    judge = args.model / "language-model"
    folders = [path.parent for pattern in ("*", "adapters/*") for path in args.model.glob(f"{pattern}/expected.json")]
    with ThreadPoolExecutor(max(1, (os.cpu_count() or 1) // 2)) as threads:
        calls = [threads.submit(score, folder, first_rows(folder)) for folder in sorted(folders) if folder != judge]
        for dtype in ("f16", "f32") if args.device != "cpu" else ():
            calls.append(threads.submit(score, args.model / "qwen3", first_rows(args.model / "qwen3"), "--dtype", dtype))
        calls.append(threads.submit(score, judge, [JUDGED_ROW], "--judge", "default"))
        for call in calls:
            call.result()


def main() -> None:
    parts = {part.__name__: part for part in (up, cluster, ranks, checkpoints)}
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("part", choices=parts)
    parser.add_argument("model", type=Path)
    parser.add_argument("--assay", required=True, help="the command")
    parser.add_argument("--device", required=True, help="cpu or cuda:N, and cuda:N,M for two ranks")
    parser.add_argument("--dtype", help="for `up` and `cluster`; by default that of the device")
    parser.add_argument("--lengths", type=int, nargs="+", help="tokens of the conversations whose speed `up` measures")
    parser.add_argument("--seconds", type=float, help="duration of each such measurement")
    parser.add_argument("--pairs", type=Path, help="further rows for the replica that `cluster` leaves")
    args = parser.parse_args()

    with Processes(args.assay) as processes:
        parts[args.part](args, processes)


if __name__ == "__main__":
    main()
