#!/usr/bin/env python3
"""Compare one epoch of `assay train` with transformers and PEFT in f32: time, peak memory, and the loss of each step.

The programs take turns, each in a process of its own. Assay's time is that of its whole process: loading, the initial
head, the steps, two evaluations and its files. The peer's time has only the steps. It takes one conversation at a time,
so it pads nothing, and it keeps its activations.

A short run comes first, in which both programs start from the same weights and must reach the same losses.

The peer needs `pip install torch transformers peft`.
"""

import argparse
import gzip
import json
import math
import os
import random
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Any

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
PROMPT_WORDS = 40
# conversations of 180 to 420 tokens
RESPONSE_WORDS = (95, 300)
STEP_PAIRS = 8
LEARNING_RATES = {"lora": 1e-4, "full": 1e-5}
# Assay's defaults
WEIGHT_DECAY = 1e-3
MAX_GRADIENT = 1.0

CHECKED_PAIRS = 3
CHECKED_STEPS = 3
CHECKED_WORDS = (5, 30)
MAX_LOSS_ERROR = 0.01

Pair = dict[str, str]


@dataclass
class Run:
    seconds: float
    peak_bytes: int
    losses: list[float]


def make_pairs(count: int, response_words: tuple[int, int]) -> list[Pair]:
    with gzip.open(Path(__file__).resolve().parents[2] / "golden/pairs.jsonl.gz", "rt") as lines:
        text = " ".join(str(json.loads(line)["chosen"]) for line in lines)
    words = [word for word in text.split() if word.isascii() and word.isalpha()]
    generator = random.Random(count)

    def passage(length: int) -> str:
        start = generator.randrange(len(words) - length)
        return " ".join(words[start : start + length])

    def response() -> str:
        return passage(generator.randint(*response_words))

    return [{"prompt": passage(PROMPT_WORDS), "chosen": response(), "rejected": response()} for _ in range(count)]


def measure(command: list[str]) -> tuple[float, int, str]:
    """Returns the seconds, the peak memory in bytes and the output of a process."""
    started = time.perf_counter()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout
        output = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, f"{command} has failed"
    return time.perf_counter() - started, usage.ru_maxrss * 1024, output


@dataclass
class Training:
    """Pairs, of which one is held out, and the way to train with them."""

    binary: str
    method: str
    pairs: list[Pair]
    epochs: int
    folder: Path

    def run_assay(self, learning_rate: float) -> tuple[Run, Path]:
        """Also returns the folder of the result."""
        file = self.folder / "pairs.jsonl"
        file.write_text("".join(json.dumps(pair) + "\n" for pair in self.pairs))
        output = Path(tempfile.mkdtemp(dir=self.folder))

        command = [self.binary, "train", MODEL, f"--pairs={file}", f"--output={output}", "--log=error"]
        command += ["--held-out=0.0001", "--evaluate-every=1000", f"--epochs={self.epochs}", f"--batch-size={STEP_PAIRS}"]
        command += [f"--learning-rate={learning_rate}", "--warmup=0", "--schedule=linear"]
        seconds, peak_bytes, _ = measure([*command, "--full"] if self.method == "full" else command)
        return Run(seconds, peak_bytes, json.loads((output / "train.json").read_text())["losses"]), output

    def run_peer(self, start: Path, result_of_assay: Path) -> Run:
        """Trains the model in `start` with the pairs that Assay has trained with."""
        held_out = (result_of_assay / "held-out.jsonl").read_text()
        pairs = [pair for line, pair in enumerate(self.pairs, 1) if f'pairs.jsonl:{line}"' not in held_out]
        assert len(pairs) == len(self.pairs) - 1

        task = self.folder / "task.json"
        task.write_text(json.dumps({"method": self.method, "start": str(start), "pairs": pairs, "epochs": self.epochs}))
        _, peak_bytes, output = measure([sys.executable, __file__, self.binary, f"--peer={task}"])
        return Run(peak_bytes=peak_bytes, **json.loads(output))


def load_peer(method: str, start: str) -> Any:
    import peft
    import torch
    import transformers

    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    load = transformers.AutoModelForSequenceClassification.from_pretrained
    if method == "full":
        return load(start, dtype=torch.float32)
    return peft.PeftModel.from_pretrained(load(MODEL, num_labels=1, dtype=torch.float32), start, is_trainable=True)


def train_peer(method: str, start: str, pairs: list[Pair], epochs: int) -> None:
    """Prints the seconds of all steps, and the loss of each."""
    import torch
    import transformers

    torch.set_num_threads(os.cpu_count() or 1)
    tokenizer = transformers.AutoTokenizer.from_pretrained(MODEL)
    model = load_peer(method, start)
    trained = [weight for weight in model.parameters() if weight.requires_grad]
    groups = [
        {"params": [weight for weight in trained if weight.dim() > 1], "weight_decay": WEIGHT_DECAY},
        {"params": [weight for weight in trained if weight.dim() == 1], "weight_decay": 0},
    ]
    optimizer = torch.optim.AdamW(groups, lr=LEARNING_RATES[method], fused=True)
    steps = [pairs[first : first + STEP_PAIRS] for first in range(0, len(pairs), STEP_PAIRS)] * epochs
    schedule = transformers.get_linear_schedule_with_warmup(optimizer, 0, len(steps))

    def reward(prompt: str, response: str) -> Any:
        messages = [{"role": "user", "content": prompt}, {"role": "assistant", "content": response}]
        ids = tokenizer.apply_chat_template(messages, return_tensors="pt")["input_ids"]
        return model(input_ids=ids, use_cache=False).logits[0, 0]

    started = time.perf_counter()
    losses = []
    for step in steps:
        losses.append(0.0)
        for pair in step:
            margin = reward(pair["prompt"], pair["chosen"]) - reward(pair["prompt"], pair["rejected"])
            loss = torch.nn.functional.softplus(-margin) / len(step)
            loss.backward()
            losses[-1] += loss.item()

        torch.nn.utils.clip_grad_norm_(trained, MAX_GRADIENT)
        optimizer.step()
        schedule.step()
        optimizer.zero_grad()
    print(json.dumps({"seconds": time.perf_counter() - started, "losses": losses}))


def check_losses(short: Training) -> Path:
    """Compares the losses of a few steps. Returns the folder of the model that both have started from."""
    # nothing changes, so the initial model stays the best one
    _, start = short.run_assay(learning_rate=1e-30)
    ours, result = short.run_assay(LEARNING_RATES[short.method])
    theirs = short.run_peer(start, result)

    for name, run in [("Assay", ours), ("the peer", theirs)]:
        print(f"  losses of {name:<9}", *(f"{loss:.5g}" for loss in run.losses), flush=True)
    assert ours.losses[-1] < ours.losses[0] / 2, "the steps have changed too little to compare gradients"
    assert all(math.isclose(a, b, rel_tol=MAX_LOSS_ERROR) for a, b in zip(ours.losses, theirs.losses, strict=True))
    return start


def compare(options: argparse.Namespace, method: str, folder: Path) -> None:
    print(f"\n{method}: one epoch of {options.pairs} pairs, median of {options.rounds} rounds")
    start = check_losses(Training(options.binary, method, make_pairs(CHECKED_PAIRS + 1, CHECKED_WORDS), CHECKED_STEPS, folder))

    training = Training(options.binary, method, make_pairs(options.pairs + 1, RESPONSE_WORDS), 1, folder)
    ours = []
    theirs = []
    for _ in range(options.rounds):
        run, result = training.run_assay(LEARNING_RATES[method])
        ours.append(run)
        theirs.append(training.run_peer(start, result))

    for name, runs in [("Assay", ours), ("the peer", theirs)]:
        seconds = ", ".join(f"{run.seconds:.0f}" for run in runs)
        print(f"  {name:<9} {seconds} s, at most {max(run.peak_bytes for run in runs) / 1e9:.1f} GB")
    print(f"  Assay is {median(their.seconds / our.seconds for our, their in zip(ours, theirs, strict=True)):.2f}x", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", help="the path of assay")
    parser.add_argument("--methods", nargs="+", choices=LEARNING_RATES, default=list(LEARNING_RATES))
    parser.add_argument("--pairs", type=int, default=24)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--peer", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()

    if options.peer:
        train_peer(**json.loads(options.peer.read_text()))
        return
    for method in options.methods:
        with tempfile.TemporaryDirectory() as folder:
            compare(options, method, Path(folder))


if __name__ == "__main__":
    main()
