#!/usr/bin/env python3
"""Compare the speed of `assay score` and of transformers for an encoder model, on the same pairs of texts.

    scripts/bench-encoder.py BINARY [MODEL]

transformers gets batches of 8, sorted by length. Both run in turn, in f32 and on all cores. Loading is not timed.
"""
import gzip
import importlib.util
import json
import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

MODEL = "cross-encoder/ms-marco-MiniLM-L6-v2"
PAIRS = 256
BATCH = 8
ROUNDS = 3


def read_pairs() -> list[tuple[str, str]]:
    """Returns different pairs of texts, so that no score comes from a cache."""
    with gzip.open(Path(__file__).parents[1] / "tests/golden/pairs.jsonl.gz", "rt") as lines:
        rows = [json.loads(line) for line in lines]
    pairs = [(row["prompt"], row["chosen"]) for row in rows]
    return list(dict.fromkeys(pair for pair in pairs if all(isinstance(text, str) and text for text in pair)))[:PAIRS]


def run_assay(binary: str, model: str, pairs: list[tuple[str, str]]) -> tuple[list[float], dict[str, Any]]:
    """Returns the scores, and the statistics of the run."""
    rows = "".join(json.dumps({"prompt": prompt, "responses": [response]}) + "\n" for prompt, response in pairs)
    with tempfile.TemporaryDirectory() as folder:
        stats = Path(folder) / "stats.json"
        command = [binary, "score", "--model", model, "--input", "-", "--truncate", "right", "--stats", str(stats)]
        output = subprocess.run(command, input=rows, stdout=subprocess.PIPE, text=True, check=True).stdout
        return [json.loads(line)["scores"][0] for line in output.splitlines()], json.loads(stats.read_text())


def run_transformers(model: Any, tokenizer: Any, pairs: list[tuple[str, str]]) -> tuple[list[float], float]:
    """Returns the scores and the seconds."""
    started = time.perf_counter()
    scores: list[float] = []
    for start in range(0, len(pairs), BATCH):
        prompts, responses = zip(*pairs[start : start + BATCH])
        inputs = tokenizer(list(prompts), list(responses), padding=True, truncation=True, return_tensors="pt")
        scores += model(**inputs).logits[:, 0].tolist()
    return scores, time.perf_counter() - started


def main() -> None:
    binary = sys.argv[1]
    name = sys.argv[2] if len(sys.argv) > 2 else MODEL
    if not all(importlib.util.find_spec(package) for package in ("torch", "transformers")):
        _, stats = run_assay(binary, name, read_pairs())
        print(f"{name}: {stats['input_tokens'] / stats['seconds']:,.0f} tokens/s; no comparison without transformers")
        return

    import torch
    import transformers

    torch.set_grad_enabled(False)
    torch.set_num_threads(os.cpu_count() or 1)
    model = transformers.AutoModelForSequenceClassification.from_pretrained(name, dtype=torch.float32).eval()
    tokenizer = transformers.AutoTokenizer.from_pretrained(name)
    pairs = sorted(read_pairs(), key=lambda pair: len(tokenizer(*pair)["input_ids"]))
    run_transformers(model, tokenizer, pairs[:BATCH])

    ratios = []
    for _ in range(ROUNDS):
        scores, stats = run_assay(binary, name, pairs)
        expected, seconds = run_transformers(model, tokenizer, pairs)
        tokens = stats["input_tokens"]
        difference = max(abs(score - other) for score, other in zip(scores, expected))
        ratios.append(seconds / stats["seconds"])
        print(
            f"{len(pairs)} pairs, {tokens} tokens: Assay {tokens / stats['seconds']:,.0f} tokens/s, "
            f"transformers {tokens / seconds:,.0f} tokens/s, largest difference {difference:.1e}"
        )
    print(f"{name}: Assay is {statistics.median(ratios):.2f} times as fast as transformers")


main()
