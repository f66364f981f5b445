"""Compare the speed and the error of Assay, in each dtype, with other programs, for `make bench`.

    python3 peers.py --assay target/dist/assay

It needs torch and transformers. Llama models also run in ONNX Runtime (with onnx and onnxruntime) and in llama.cpp
(with gguf, and llama-server on the PATH). A trial selects the fastest configuration of each program. Then they take
turns on the same token ids, which are new in each round, and the median ratio of the rounds counts.

The error is the root mean square difference from transformers in f32, in standard deviations of its scores.
"""

import argparse
import contextlib
import functools
import importlib.util
import os
import random
import shutil
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from results import median_ratio, record, relative_error
from reuse import Conversation, Scorer, classify, serve

# the configurations of each program
Programs = dict[str, dict[str, Scorer]]
Clock = Callable[[], float]

# English text that never changes
TEXT = Path(__file__).resolve().parents[3] / "LICENSE"
DTYPES = ["f32", "int16", "int16-full", "bf16"]
REFERENCE = "transformers"
MODELS = ["SmolLM2-135M", "Llama", "Gemma-2", "Qwen3.5"]
PEERS = ["bf16", "onnx", "llama.cpp"]
# conversations end in the same token, as they do with a chat template
END_OF_TURN = 2


@dataclass
class Runs:
    """The rounds of one program."""

    configuration: str
    rates: list[float] = field(default_factory=list)
    scores: list[float] = field(default_factory=list)


def passage(text: Conversation, length: int) -> Conversation:
    start = random.randrange(len(text) - length)
    return [*text[start : start + length - 1], END_OF_TURN]


def independent(text: Conversation) -> list[Conversation]:
    """6 conversations of 100 to 280 tokens."""
    return [passage(text, length) for length in range(100, 281, 36)]


def groups(text: Conversation) -> list[Conversation]:
    """A prompt of 100 tokens with 8 responses of about that length."""
    prompt = passage(text, 100)
    return [prompt + passage(text, length) for length in range(79, 122, 6)]


WORKLOADS = {"independent": independent, "groups": groups}


def is_installed(modules: list[str], command: str | None = None) -> bool:
    missing = [module for module in modules if not importlib.util.find_spec(module)]
    if command and not shutil.which(command):
        missing.append(command)
    if missing:
        print(f"a comparison is left out, because it needs {' and '.join(missing)}")
    return not missing


def start_programs(args: argparse.Namespace, folder: Path, stack: contextlib.ExitStack) -> Programs:
    import hugging_face

    programs: Programs = {}
    assay = [args.assay, "up", str(folder), "--listen", "127.0.0.1:PORT", "--http", "none", "--prefix-cache", "0"]
    for dtype in DTYPES:
        url = stack.enter_context(serve([*assay, "--threads", str(args.threads), "--dtype", dtype], {}))
        programs[f"Assay {dtype}"] = {"no prefix cache": functools.partial(classify, url)}

    model = hugging_face.load(folder, "float32", args.threads)
    programs[REFERENCE] = hugging_face.scorers(model, [1, 2, 8])
    if "bf16" in args.peers:
        programs["transformers bf16"] = hugging_face.scorers(hugging_face.load(folder, "bfloat16", args.threads), [1])
    if model.config.model_type != "llama":
        return programs

    if "onnx" in args.peers and is_installed(["onnx", "onnxruntime"]):
        import onnx_runtime

        for name, int8 in [("ONNX Runtime, f32", False), ("ONNX Runtime, int8", True)]:
            programs[name] = {"fused operators": onnx_runtime.scorer(model, folder, args.threads, int8)}
    if "llama.cpp" in args.peers and is_installed(["gguf"], "llama-server"):
        import llama_server

        programs["llama.cpp Q8_0"] = llama_server.scorers(model, folder, args.threads, stack)
    return programs


def processor_time() -> float:
    """Return the seconds that this process and its running children have computed (Linux only)."""
    ticks = 0
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            fields = path.read_text().rpartition(")")[2].split()
            parent, user_ticks, system_ticks = (int(fields[index]) for index in (1, 11, 12))
            if parent == os.getpid():
                ticks += user_ticks + system_ticks
    return time.process_time() + ticks / os.sysconf("SC_CLK_TCK")


def fastest(configurations: dict[str, Scorer], conversations: list[Conversation], clock: Clock) -> str:
    """Warm up all configurations, and return the name of the fastest."""
    seconds = {}
    for name, score in configurations.items():
        score(conversations[:1])
        if len(configurations) == 1:
            return name
        start = clock()
        score(conversations)
        seconds[name] = clock() - start
    return min(seconds, key=seconds.__getitem__)


def measure(programs: Programs, inputs: list[list[Conversation]], clock: Clock) -> dict[str, Runs]:
    """Use the first input for the trial, and each other one for a round."""
    results = {name: Runs(fastest(configurations, inputs[0], clock)) for name, configurations in programs.items()}
    for conversations in inputs[1:]:
        for name, runs in results.items():
            start = clock()
            runs.scores += programs[name][runs.configuration](conversations)
            runs.rates.append(sum(map(len, conversations)) / (clock() - start))
    return results


def report(title: str, results: dict[str, Runs]) -> None:
    expected = results[REFERENCE].scores
    print(f"\n{title:<28}{'tokens/s':>9}{'error':>9}" + "".join(f"{dtype + ' / this':>19}" for dtype in DTYPES))
    for name, runs in results.items():
        error = relative_error(runs.scores, expected)
        line = f"{name:<28}{statistics.median(runs.rates):>9.0f}{error:>9.1e}"
        for dtype in DTYPES:
            ours = results[f"Assay {dtype}"].rates
            line += f"{median_ratio(ours, runs.rates):>19.2f}"
            # bf16 is there for its error: most processors have no instructions for it
            if not name.startswith("Assay") and not name.endswith("bf16"):
                record(title, dtype, name, ours, runs.rates)
        print(f"{line}  {runs.configuration}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--assay", required=True)
    parser.add_argument("--models", nargs="+", choices=[*MODELS, "SmolLM2-360M"], default=MODELS)
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=WORKLOADS)
    parser.add_argument("--peers", nargs="*", choices=PEERS, default=PEERS, help="besides transformers in f32")
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--processor-time", action="store_true", help="for a busy machine, with --threads 1")
    args = parser.parse_args()
    if not is_installed(["torch", "transformers"]):
        return
    import hugging_face

    random.seed(1)
    text = hugging_face.tokenize(TEXT.read_text())
    clock = processor_time if args.processor_time else time.perf_counter
    for model in args.models:
        with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as stack:
            hugging_face.write_model(model, Path(folder))
            programs = start_programs(args, Path(folder), stack)
            for workload in args.workloads:
                inputs = [WORKLOADS[workload](text) for _ in range(1 + args.rounds)]
                report(f"{model}, {workload}", measure(programs, inputs, clock))


if __name__ == "__main__":
    main()
