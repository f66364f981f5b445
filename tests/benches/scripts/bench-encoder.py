#!/usr/bin/env python3
"""Compare `assay score` with transformers and ONNX Runtime on an encoder model: speed, error against float64, memory.

All pairs of a workload have the same length, so no peer computes padding. A trial selects each peer's fastest batch
size and graph. Then the programs take turns. Tokenizing is timed, and loading is not. The peers share one process, so
the peak memory of each includes the weights of the others.

The model `deberta` is six random layers of DeBERTa-v3-large. Its ratios give Assay no credit for the skipped last layer.

The peers need `pip install torch transformers onnx onnxruntime`. Results are appended to the file $BENCH_RESULTS.
"""
import argparse
import copy
import gzip
import importlib.util
import json
import logging
import os
import random
import re
import subprocess
import sys
import tempfile
import time
import warnings
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

MODEL = "cross-encoder/ms-marco-MiniLM-L6-v2"
LENGTHS = (30, 220)
GOLDEN = Path(__file__).resolve().parents[2] / "golden"
DEBERTA_LAYERS = 6
DEBERTA_LENGTHS = (120, 450)
# of the last layer, Assay computes only the keys and the values: a sixth of its projections
DEBERTA_COMPUTED_SHARE = (DEBERTA_LAYERS - 5 / 6) / DEBERTA_LAYERS
# the batch sizes that peers try, and the size of the trial
BATCH_TOKENS = (250, 900, 1800)
CHECKED_TOKENS = 1800
# the largest difference from float64, in f32 and in other dtypes
MAX_FLOAT_ERROR = 1e-3
MAX_ROUNDED_ERROR = 0.2

REPORT_USAGE = """
import json, resource, subprocess, sys
subprocess.run(sys.argv[1:], check=True)
usage = resource.getrusage(resource.RUSAGE_CHILDREN)
print(json.dumps({"seconds": usage.ru_utime + usage.ru_stime, "peak_bytes": 1024 * usage.ru_maxrss}))
"""

Pair = tuple[str, str]
# computes the first logit of each sequence from the tokenizer's arrays
Forward = Callable[[dict[str, Any]], Any]


@dataclass
class Run:
    scores: list[float]
    seconds: float
    peak_bytes: int


@dataclass
class Assay:
    options: argparse.Namespace
    dtype: str

    def run(self, pairs: list[Pair], length: int) -> Run:
        whole = self.score(pairs, length)
        if not self.options.processor_time:
            return whole

        # the processor time includes loading, which a run of one pair has too
        others = whole.seconds - self.score(pairs[:1], length).seconds
        return Run(whole.scores, others * len(pairs) / (len(pairs) - 1), whole.peak_bytes)

    def score(self, pairs: list[Pair], length: int) -> Run:
        rows = "".join(json.dumps({"prompt": prompt, "responses": [response]}) + "\n" for prompt, response in pairs)
        command = [self.options.binary, "score", "--model", self.options.model, "--dtype", self.dtype, "--log", "error"]
        command += ["--truncate", "right", "--max-length", str(length), "--threads", str(self.options.threads)]
        command += ["--score-label", self.options.label, "--encoder-input", "pair"] if self.options.label else []
        with tempfile.TemporaryDirectory() as folder:
            Path(folder, "rows.jsonl").write_text(rows)
            command += ["--input", f"{folder}/rows.jsonl", "--stats", f"{folder}/stats.json"]
            output, usage = run_alone(command)
            stats = json.loads(Path(folder, "stats.json").read_text())

        assert stats["input_tokens"] == len(pairs) * length and stats["reused_tokens"] == 0, stats
        seconds = usage["seconds"] if self.options.processor_time else stats["seconds"]
        return Run([json.loads(line)["scores"][0] for line in output.splitlines()], seconds, usage["peak_bytes"])


@dataclass
class Peer:
    """One configuration of another program."""

    description: str
    forward: Forward
    batch: int
    tokenizer: Any
    clock: Callable[[], float]

    def run(self, pairs: list[Pair], length: int) -> Run:
        # this resets the peak
        Path("/proc/self/clear_refs").write_text("5")
        started = self.clock()
        scores: list[float] = []
        inputs = self.tokenizer(pairs, truncation=True, max_length=length, return_tensors="np")
        for start in range(0, len(pairs), self.batch):
            scores += self.forward({name: rows[start : start + self.batch] for name, rows in inputs.items()}).tolist()
        [peak_kib] = re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())
        return Run(scores, self.clock() - started, 1024 * int(peak_kib))


class Peers:
    """The model in the other programs."""

    def __init__(self, options: argparse.Namespace) -> None:
        import torch
        import transformers

        torch.set_num_threads(options.threads)
        transformers.logging.disable_progress_bar()
        # transformers selects SDPA for the families that have it
        model = transformers.AutoModelForSequenceClassification.from_pretrained(options.model, dtype=torch.float32)
        self.tokenizer = transformers.AutoTokenizer.from_pretrained(options.model)
        self.clock = time.process_time if options.processor_time else time.perf_counter
        self.model = model

        self.variants = {"transformers": {model.config._attn_implementation: torch_forward(model)}}
        if model.config.model_type == "bert" and are_installed("onnx", "onnxruntime"):
            self.variants |= onnx_variants(copy.deepcopy(model), self.tokenizer, options.threads)

    def exact_scores(self, pairs: list[Pair], length: int) -> list[float]:
        forward = torch_forward(copy.deepcopy(self.model).double())
        return Peer("float64", forward, 4, self.tokenizer, self.clock).run(pairs, length).scores

    def fastest(self, name: str, pairs: list[Pair], length: int) -> Peer:
        candidates = []
        for variant, forward in self.variants[name].items():
            for batch in (max(1, tokens // length) for tokens in BATCH_TOKENS):
                candidates.append(Peer(f"{variant}, batches of {batch}", forward, batch, self.tokenizer, self.clock))

        def trial_seconds(peer: Peer) -> float:
            # the first batch of a size allocates its memory
            peer.run(pairs[: peer.batch], length)
            return peer.run(pairs[: max(BATCH_TOKENS) // length], length).seconds

        return min(candidates, key=trial_seconds)


def are_installed(*packages: str) -> bool:
    missing = [package for package in packages if not importlib.util.find_spec(package)]
    if missing:
        print(f"not installed, so left out: {', '.join(missing)}")
    return not missing


def run_alone(command: list[str]) -> tuple[str, dict[str, Any]]:
    """Returns the output of a command, with its processor time and its peak memory."""
    # a child begins with the peak of its parent, so a small process stands between them
    *output, usage = subprocess.check_output([sys.executable, "-c", REPORT_USAGE, *command], text=True).splitlines()
    return "\n".join(output), json.loads(usage)


def write_deberta(folder: str) -> None:
    import torch
    import transformers

    transformers.logging.disable_progress_bar()
    source = GOLDEN / "encoders/deberta-v3"
    sizes = {"hidden_size": 1024, "pooler_hidden_size": 1024, "intermediate_size": 4096, "num_attention_heads": 16}
    config = transformers.AutoConfig.from_pretrained(source, num_hidden_layers=DEBERTA_LAYERS, **sizes)
    torch.manual_seed(0)
    transformers.AutoModelForSequenceClassification.from_config(config).save_pretrained(folder)
    transformers.AutoTokenizer.from_pretrained(source).save_pretrained(folder)


def torch_forward(model: Any) -> Forward:
    import torch

    def forward(inputs: dict[str, Any]) -> Any:
        with torch.inference_mode():
            return model(**{name: torch.from_numpy(rows) for name, rows in inputs.items()}).logits[:, 0]

    return forward


def onnx_forward(file: str, threads: int) -> Forward:
    import onnxruntime

    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = threads
    # its threads must not spin during the turns of the others
    options.add_session_config_entry("session.force_spinning_stop", "1")
    session = onnxruntime.InferenceSession(file, options, providers=["CPUExecutionProvider"])
    names = [argument.name for argument in session.get_inputs()]
    return lambda inputs: session.run(None, {name: inputs[name] for name in names})[0][:, 0]


def export(model: Any, tokenizer: Any, file: str) -> None:
    import torch

    example = dict(tokenizer([("a b", "c d")] * 2, return_tensors="pt", return_attention_mask=False))
    axes = {name: {0: "batch", 1: "tokens"} for name in example}
    torch.onnx.export(
        model, (), file, kwargs=example, input_names=list(axes), dynamic_axes=axes, opset_version=17, dynamo=False
    )


def fuse_attention(model: Any) -> None:
    """Makes BERT's attention export as ONNX Runtime's own operator. Its optimizer misses that of transformers 5."""
    import torch

    class Fused(torch.autograd.Function):  # type: ignore[misc]
        @staticmethod
        def forward(_context: Any, queries: Any, _keys: Any, _values: Any) -> Any:
            # the export needs only the shape
            return queries.clone()

        @staticmethod
        def symbolic(graph: Any, *inputs: Any) -> Any:
            heads = model.config.num_attention_heads
            return graph.op("com.microsoft::MultiHeadAttention", *inputs, num_heads_i=heads).setType(inputs[0].type())

    def forward(module: Any, hidden: Any, *_arguments: Any, **_options: Any) -> tuple[Any, None]:
        return Fused.apply(module.query(hidden), module.key(hidden), module.value(hidden)), None

    for module in model.modules():
        if hasattr(module, "query"):
            module.forward = partial(forward, module)


def onnx_variants(model: Any, tokenizer: Any, threads: int) -> dict[str, dict[str, Forward]]:
    """Returns the plain graph, one with fused attention, and the latter in int8. The session fuses norms and GELU."""
    from onnx import TensorProto
    from onnxruntime.quantization import quantize_dynamic

    with tempfile.TemporaryDirectory() as folder:
        plain, fused, int8 = (f"{folder}/{name}.onnx" for name in ("plain", "fused", "int8"))
        model.set_attn_implementation("eager")
        export(model, tokenizer, plain)
        fuse_attention(model)
        export(model, tokenizer, fused)

        types = {"DefaultTensorType": TensorProto.FLOAT}
        quantize_dynamic(fused, int8, ["MatMul"], per_channel=True, reduce_range=True, extra_options=types)
        return {
            "ONNX Runtime, f32": {"plain": onnx_forward(plain, threads), "fused": onnx_forward(fused, threads)},
            "ONNX Runtime, int8": {"fused": onnx_forward(int8, threads)},
        }


def make_pairs(count: int, length: int) -> list[Pair]:
    """Returns different pairs of at least `length` tokens, so that no score comes from a cache."""
    with gzip.open(GOLDEN / "pairs.jsonl.gz", "rt") as lines:
        text = " ".join(str(json.loads(line)["chosen"]) for line in lines)
    words = [word for word in text.split() if word.isascii() and word.isalpha()]

    generator = random.Random(length)
    pairs = []
    for _ in range(count):
        start = generator.randrange(len(words) - length)
        passage = words[start : start + length - 8]
        pairs.append((" ".join(generator.sample(passage, 5)), " ".join(passage)))
    return pairs


def record(result: dict[str, Any]) -> None:
    if file := os.environ.get("BENCH_RESULTS"):
        with open(file, "a") as results:
            print(json.dumps(result), file=results)


def compare(options: argparse.Namespace, peers: Peers | None, length: int, computed_share: float) -> None:
    pairs = make_pairs(options.tokens // length, length)
    workload = f"{Path(options.model).name}, {length} tokens"
    fastest = {name: peers.fastest(name, pairs, length) for name in peers.variants} if peers else {}
    exact = peers.exact_scores(pairs[: CHECKED_TOKENS // length], length) if peers else []

    ours = {f"Assay, {dtype}": Assay(options, dtype) for dtype in options.dtypes}
    programs: dict[str, Assay | Peer] = {**ours, **fastest}
    rounds = [{name: program.run(pairs, length) for name, program in programs.items()} for _ in range(options.rounds)]
    speeds = {name: len(pairs) * length / median(runs[name].seconds for runs in rounds) for name in programs}

    print(f"\n{workload}: {len(pairs)} pairs, {options.threads} threads, median of {options.rounds} rounds")
    for name, speed in speeds.items():
        line = f"  {name:<20}{speed:>8,.0f} tokens/s  {max(runs[name].peak_bytes for runs in rounds) / 1e9:.2f} GB"
        if exact:
            error = max(abs(a - b) for a, b in zip(rounds[0][name].scores, exact))
            line += f"  largest error {error:.1e}"
            assert name not in ours or error < (MAX_FLOAT_ERROR if ours[name].dtype == "f32" else MAX_ROUNDED_ERROR), line
        if name in fastest:
            for our_name, assay in ours.items():
                ratio = round(computed_share * median(runs[name].seconds / runs[our_name].seconds for runs in rounds), 2)
                line += f"  {assay.dtype} is {ratio:.2f}x"
                rates = {"assay_tokens_per_second": round(speeds[our_name]), "peer_tokens_per_second": round(speed)}
                record({"workload": workload, "dtype": assay.dtype, "peer": name, **rates, "ratio": ratio})
            line += f"  ({fastest[name].description})"
        print(line, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the path of assay")
    parser.add_argument("model", nargs="?", default=MODEL, help="a folder or a name on the hub, or `deberta`")
    parser.add_argument("--label", help="the first label of a model that has several")
    parser.add_argument("--tokens", type=int, default=8800, help="the tokens of each run")
    parser.add_argument("--dtypes", nargs="+", default=["f32", "int16"], help="those of Assay")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--processor-time", action="store_true", help="for a busy machine: the time of one thread")
    options = parser.parse_args()
    options.threads = 1 if options.processor_time else os.cpu_count() or 1

    # the export and the quantizer print pages of advice
    warnings.simplefilter("ignore")
    logging.disable(logging.WARNING)
    with tempfile.TemporaryDirectory() as folder:
        is_deberta = options.model == "deberta"
        if is_deberta:
            options.model = f"{folder}/{DEBERTA_LAYERS} layers of DeBERTa-v3-large"
            write_deberta(options.model)

        peers = Peers(options) if are_installed("torch", "transformers") else None
        for length in DEBERTA_LENGTHS if is_deberta else LENGTHS:
            compare(options, peers, length, DEBERTA_COMPUTED_SHARE if is_deberta else 1.0)


if __name__ == "__main__":
    main()
