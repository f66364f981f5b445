#!/usr/bin/env python3
"""Compare `assay score` with transformers and ONNX Runtime on an encoder model: speed, and error against float64.

All pairs of a workload have the same length, so no peer computes padding. A trial selects each peer's fastest batch
size and graph. Then the programs take turns. Tokenizing is timed, and loading is not.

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
import resource
import subprocess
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
# the batch sizes that peers try, and the size of the trial
BATCH_TOKENS = (250, 900, 1800)
CHECKED_PAIRS = 16

Pair = tuple[str, str]
# computes the first logit of each sequence from the tokenizer's arrays
Forward = Callable[[dict[str, Any]], Any]


@dataclass
class Run:
    scores: list[float]
    seconds: float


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
        return Run(whole.scores, others * len(pairs) / (len(pairs) - 1))

    def score(self, pairs: list[Pair], length: int) -> Run:
        rows = "".join(json.dumps({"prompt": prompt, "responses": [response]}) + "\n" for prompt, response in pairs)
        command = [self.options.binary, "score", "--model", self.options.model, "--dtype", self.dtype, "--input", "-"]
        command += ["--truncate", "right", "--max-length", str(length), "--threads", str(self.options.threads)]
        started = children_seconds()
        with tempfile.TemporaryDirectory() as folder:
            output = subprocess.check_output([*command, "--stats", f"{folder}/stats.json"], input=rows, text=True)
            stats = json.loads(Path(folder, "stats.json").read_text())

        assert stats["input_tokens"] == len(pairs) * length and stats["reused_tokens"] == 0, stats
        seconds = children_seconds() - started if self.options.processor_time else stats["seconds"]
        return Run([json.loads(line)["scores"][0] for line in output.splitlines()], seconds)


@dataclass
class Peer:
    """One configuration of another program."""

    description: str
    forward: Forward
    batch: int
    tokenizer: Any
    clock: Callable[[], float]

    def run(self, pairs: list[Pair], length: int) -> Run:
        started = self.clock()
        scores: list[float] = []
        inputs = self.tokenizer(pairs, truncation=True, max_length=length, return_tensors="np")
        for start in range(0, len(pairs), self.batch):
            scores += self.forward({name: rows[start : start + self.batch] for name, rows in inputs.items()}).tolist()
        return Run(scores, self.clock() - started)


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
        self.exact = Peer("float64", torch_forward(copy.deepcopy(model).double()), 4, self.tokenizer, self.clock)

        self.variants = {"transformers": {model.config._attn_implementation: torch_forward(model)}}
        if are_installed("onnx", "onnxruntime"):
            self.variants |= onnx_variants(copy.deepcopy(model), self.tokenizer, options.threads)

    def fastest(self, name: str, pairs: list[Pair], length: int) -> Peer:
        candidates = []
        for variant, forward in self.variants[name].items():
            for batch in (tokens // length for tokens in BATCH_TOKENS):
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


def children_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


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

    class Fused(torch.autograd.Function):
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
    with gzip.open(Path(__file__).resolve().parents[3] / "tests/golden/pairs.jsonl.gz", "rt") as lines:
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


def compare(options: argparse.Namespace, peers: Peers | None, length: int) -> None:
    pairs = make_pairs(options.tokens // length, length)
    workload = f"{Path(options.model).name}, {length} tokens"
    fastest = {name: peers.fastest(name, pairs, length) for name in peers.variants} if peers else {}
    exact = peers.exact.run(pairs[:CHECKED_PAIRS], length).scores if peers else []

    ours = {f"Assay, {dtype}": Assay(options, dtype) for dtype in options.dtypes}
    programs: dict[str, Assay | Peer] = {**ours, **fastest}
    rounds = [{name: program.run(pairs, length) for name, program in programs.items()} for _ in range(options.rounds)]
    speeds = {name: len(pairs) * length / median(runs[name].seconds for runs in rounds) for name in programs}

    print(f"\n{workload}: {len(pairs)} pairs, {options.threads} threads, median of {options.rounds} rounds")
    for name, speed in speeds.items():
        line = f"  {name:<20}{speed:>8,.0f} tokens/s"
        if exact:
            line += f"  largest error {max(abs(a - b) for a, b in zip(rounds[0][name].scores, exact)):.1e}"
        if name in fastest:
            for our_name, assay in ours.items():
                ratio = round(median(runs[name].seconds / runs[our_name].seconds for runs in rounds), 2)
                line += f"  {assay.dtype} is {ratio:.2f}x"
                rates = {"assay_tokens_per_second": round(speeds[our_name]), "peer_tokens_per_second": round(speed)}
                record({"workload": workload, "dtype": assay.dtype, "peer": name, **rates, "ratio": ratio})
            line += f"  ({fastest[name].description})"
        print(line, flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the path of assay")
    parser.add_argument("model", nargs="?", default=MODEL, help="a folder or a name on the hub, with one label")
    parser.add_argument("--tokens", type=int, default=8800, help="the tokens of each run")
    parser.add_argument("--dtypes", nargs="+", default=["f32", "int16"], help="those of Assay; DeBERTa has only f32")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--processor-time", action="store_true", help="for a busy machine: the time of one thread")
    options = parser.parse_args()
    options.threads = 1 if options.processor_time else os.cpu_count() or 1

    # the export and the quantizer print pages of advice
    warnings.simplefilter("ignore")
    logging.disable(logging.WARNING)
    peers = Peers(options) if are_installed("torch", "transformers") else None
    for length in LENGTHS:
        compare(options, peers, length)


if __name__ == "__main__":
    main()
