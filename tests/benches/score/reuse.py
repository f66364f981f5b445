"""Measure prefixes that return in later calls, for `make bench`.

    python3 reuse.py --assay target/dist/assay [--vllm PATH/TO/vllm]

Assay with its prefix cache, Assay without it, and vLLM get the same token ids at /classify. They take turns for each
workload, and the median ratio of the rounds counts. Each round has new tokens. vLLM runs with two sizes of steps, and
the faster one counts for each workload. vLLM computes in its default bf16 if the processor has that, and Assay in f32.
"""

import argparse
import contextlib
import ctypes.util
import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

from results import record, relative_error

Conversation = list[int]
Calls = list[list[Conversation]]
Scorer = Callable[[list[Conversation]], list[float]]
# scores something at a URL
Probe = Callable[[str], None]
# input tokens per second in each round, by workload and server
Rates = dict[tuple[str, str], list[float]]

ORDINARY_TOKENS = range(300, 4096)
# vLLM compiles the model and computes a full step before it listens
START_TIMEOUT = 1800
CACHED = "Assay"
UNCACHED = "no cache"
VLLM = "vLLM"
VLLM_DEFAULT = "vLLM, default dtype"
VLLM_LARGE_STEPS = "vLLM 8192"
LARGE_STEPS_FLAG = "--max-num-batched-tokens=8192"
# vLLM's dtypes, of which the last is the fastest
VLLM_DTYPES = {VLLM: "float32"}
CPU_INFO = Path("/proc/cpuinfo")
CPU_FLAGS = set(CPU_INFO.read_text().split()) if CPU_INFO.exists() else set()
# elsewhere vLLM emulates its default bf16, which would flatter Assay
if CPU_FLAGS & {"amx_bf16", "avx512_bf16", "bf16"}:
    # the default for published weights; `auto` would turn our random weights in f32 into float16
    VLLM_DTYPES[VLLM_DEFAULT] = "bfloat16"
FASTEST_VLLM = list(VLLM_DTYPES)[-1]
MAX_VLLM_ERRORS = {VLLM: 0.01, VLLM_DEFAULT: 0.5}
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def tokens(count: int) -> Conversation:
    return random.choices(ORDINARY_TOKENS, k=count)


def independent() -> Calls:
    """16 conversations of 100 to 400 tokens in one call."""
    return [[tokens(random.randrange(100, 400)) for _ in range(16)]]


def groups() -> Calls:
    """2 groups of 8, with 200 tokens in prompt and response, each in one call."""
    return [[prompt + tokens(200) for _ in range(8)] for prompt in (tokens(200), tokens(200))]


def single_responses() -> Calls:
    """The same groups with a call for each response."""
    return [[conversation] for group in groups() for conversation in group]


def episodes() -> Calls:
    """2 dialogues, scored again after each of 6 turns of 200 tokens."""
    dialogues = [tokens(1200), tokens(1200)]
    return [[dialogue[: 200 * turn] for dialogue in dialogues] for turn in range(1, 7)]


def rubric() -> Calls:
    """1,000 tokens with 16 endings of 24, one call after another."""
    text = tokens(1000)
    return [[text + tokens(24)] for _ in range(16)]


WORKLOADS: dict[str, Callable[[], Calls]] = {
    "independent": independent,
    "groups": groups,
    "single responses": single_responses,
    "episodes": episodes,
    "rubric": rubric,
}
# a workload of Assay, the workload and the server that it is divided by, and the aim for that ratio
AIMS = [
    ("independent", "independent", UNCACHED, 0.98),
    ("single responses", "groups", CACHED, 0.9),
    ("episodes", "independent", CACHED, 2.7),
    ("rubric", "independent", CACHED, 6),
    ("episodes", "episodes", VLLM, 1.4),
    ("rubric", "rubric", VLLM, 1.5),
]


def classify(url: str, conversations: list[Conversation] | list[str]) -> list[float]:
    body = json.dumps({"input": conversations, "use_activation": False}).encode()
    request = urllib.request.Request(f"{url}/classify", body, {"Content-Type": "application/json"})
    with OPENER.open(request, timeout=START_TIMEOUT) as response:
        return [entry["probs"][0] for entry in json.load(response)["data"]]


def classify_once(url: str) -> None:
    classify(url, [tokens(300)])


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


@contextlib.contextmanager
def serve(command: list[str], environment: dict[str, str], score: Probe = classify_once) -> Iterator[str]:
    """Run a server until it has scored once, and yield its URL. PORT in the command stands for a free port."""
    port = free_port()
    command = [word.replace("PORT", str(port)) for word in command]
    url = f"http://127.0.0.1:{port}"

    with tempfile.TemporaryFile("w+") as log:
        process = subprocess.Popen(command, env=os.environ | environment, stdout=log, stderr=log)
        try:
            if not has_started(process, url, score):
                log.seek(0)
                raise SystemExit(f"{command[0]} does not score:\n{log.read()[-4000:]}")
            yield url
        finally:
            process.terminate()
            process.wait()


def has_started(process: subprocess.Popen[bytes], url: str, score: Probe) -> bool:
    deadline = time.monotonic() + START_TIMEOUT
    while process.poll() is None and time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            score(url)
            return True
        time.sleep(0.5)
    return False


def vllm_preloads(vllm: str) -> str:
    """Return the libraries that vLLM's manual for CPUs recommends: TCMalloc, and Intel's OpenMP of its environment."""
    tcmalloc = ctypes.util.find_library("tcmalloc_minimal")
    if not tcmalloc:
        raise SystemExit("vLLM is slower without TCMalloc: install it, on Debian as libtcmalloc-minimal4")
    environment = Path(shutil.which(vllm) or vllm).resolve().parent.parent
    return ":".join([tcmalloc, *map(str, environment.glob("lib/libiomp5.so"))])


def serve_vllm(command: list[str], threads: int, dtype: str) -> contextlib.AbstractContextManager[str]:
    """Run `vllm serve` with this many threads for each rank."""
    flags = ["--host", "127.0.0.1", "--port", "PORT", "--dtype", dtype, "--runner", "pooling"]
    environment = {
        "LD_PRELOAD": vllm_preloads(command[0]),
        "VLLM_CPU_KVCACHE_SPACE": "2",
        "VLLM_CPU_OMP_THREADS_BIND": "nobind",
        "OMP_NUM_THREADS": str(threads),
        "VLLM_HOST_IP": "127.0.0.1",
        "GLOO_SOCKET_IFNAME": "lo",
        "VLLM_NO_USAGE_STATS": "1",
        "HF_HUB_OFFLINE": "1",
    }
    return serve([*command, *flags], environment)


def start_servers(args: argparse.Namespace, stack: contextlib.ExitStack) -> dict[str, str]:
    """Return the URL of each server."""
    assay = [args.assay, "up", args.model, "--listen", "127.0.0.1:PORT", "--http", "none", "--threads", args.threads]
    urls = {
        CACHED: stack.enter_context(serve(assay, {})),
        UNCACHED: stack.enter_context(serve([*assay, "--prefix-cache", "0"], {})),
    }
    if args.vllm:
        vllm = [args.vllm, "serve", args.model]
        dtype = VLLM_DTYPES[FASTEST_VLLM]
        urls[VLLM] = stack.enter_context(serve_vllm(vllm, int(args.threads), dtype))
        urls[VLLM_LARGE_STEPS] = stack.enter_context(serve_vllm([*vllm, LARGE_STEPS_FLAG], int(args.threads), dtype))
    return urls


def measure(urls: dict[str, str], rounds: int) -> Rates:
    """Run all workloads on all servers, and compare their scores."""
    rates: Rates = {}
    all_scores: dict[str, list[float]] = {server: [] for server in urls}
    for _ in range(rounds):
        for workload, make_calls in WORKLOADS.items():
            calls = make_calls()
            input_tokens = sum(len(conversation) for call in calls for conversation in call)

            scores = {}
            for server, url in urls.items():
                start = time.perf_counter()
                scores[server] = [score for call in calls for score in classify(url, call)]
                rates.setdefault((workload, server), []).append(input_tokens / (time.perf_counter() - start))
                all_scores[server] += scores[server]

            assert scores[CACHED] == scores[UNCACHED], f"{workload}: the cache has changed a score"

    if VLLM in urls:
        error = relative_error(all_scores[VLLM], all_scores[CACHED])
        assert error <= MAX_VLLM_ERRORS[FASTEST_VLLM], f"vLLM has other scores, with an error of {error:.1e}"
    return rates


def best_rates(rates: Rates, workload: str, server: str) -> list[float]:
    """Return the rates of a server in its fastest configuration."""
    configurations = [VLLM, VLLM_LARGE_STEPS] if server == VLLM else [server]
    return max((rates[workload, name] for name in configurations), key=statistics.median)


def report(rates: Rates, servers: list[str]) -> None:
    print(f"\n{'input tokens/s':<20}" + "".join(f"{server:>10}" for server in servers))
    for workload in WORKLOADS:
        print(f"{workload:<20}" + "".join(f"{statistics.median(rates[workload, server]):>10.0f}" for server in servers))

    print()
    for workload, other_workload, other_server, aim in AIMS:
        if other_server in servers:
            pairs = zip(rates[workload, CACHED], best_rates(rates, other_workload, other_server))
            ratio = statistics.median(ours / other for ours, other in pairs)
            title = f"{workload} / {other_workload if other_server == CACHED else other_server}"
            print(f"{title:<30}{ratio:>6.2f}  (aim {aim}){'' if ratio >= aim else '  MISSED'}")

    if VLLM in servers:
        for workload in WORKLOADS:
            theirs = best_rates(rates, workload, VLLM)
            record(f"Llama with cache, {workload}", "f32", FASTEST_VLLM, rates[workload, CACHED], theirs)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--assay", required=True)
    parser.add_argument("--model", help="a folder; by default a Llama with random weights")
    parser.add_argument("--vllm")
    parser.add_argument("--threads", default="2")
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()

    random.seed(1)
    with contextlib.ExitStack() as stack:
        if not args.model:
            import hugging_face

            args.model = stack.enter_context(tempfile.TemporaryDirectory())
            hugging_face.write_model("Llama", Path(args.model))
        urls = start_servers(args, stack)
        report(measure(urls, args.rounds), list(urls))


if __name__ == "__main__":
    main()
