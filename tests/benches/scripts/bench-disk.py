"""Compare the speed with a tenth of the weights in memory to that with all, and to that of transformers.

The model has the 46 layers of the 27B at a smaller width, and a run is one step. The contenders take turns. For a cold
page cache, the files are evicted before the step. Transformers needs the package accelerate for its offload to disk.
PYTHONPATH must have tests/disk, as in `make bench-disk`.
"""

import argparse
import json
import os
import random
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import psutil
import torch
import transformers

from checkpoint import write_checkpoint

Rows = list[list[int]]

ROW_TOKENS = 256
VOCAB = 8192


@dataclass
class Scorer:
    score: Callable[[Rows], list[float]]
    process: psutil.Process


@dataclass
class Contender:
    scorer: Scorer
    is_cold: bool = False
    seconds: list[float] = field(default_factory=list)
    processor_seconds: list[float] = field(default_factory=list)
    disk_bytes: int = 0

    def run(self, rows: Rows) -> list[float]:
        process = self.scorer.process
        read_bytes = process.io_counters().read_bytes
        used = sum(process.cpu_times()[:2])
        start = time.perf_counter()
        scores = self.scorer.score(rows)
        self.seconds.append(time.perf_counter() - start)
        self.processor_seconds.append(sum(process.cpu_times()[:2]) - used)
        self.disk_bytes = process.io_counters().read_bytes - read_bytes
        return scores


@contextmanager
def assay(binary: str, model: Path, memory: str, threads: int) -> Iterator[Scorer]:
    ready = model.with_name(f"ready-{memory}")
    settings = model.with_name("settings.toml")
    settings.write_text('[limits]\nscore_cache = "0B"\n')
    flags = f"--port 0 --exit-with-stdin --log warn --prefix-cache 0 --threads {threads} --weights-memory {memory}"
    command = [binary, "up", str(model), "--config", str(settings), "--ready-file", str(ready), *flags.split()]

    def score(rows: Rows) -> list[float]:
        body = json.dumps({"input": rows, "use_activation": False}).encode()
        url = ready.read_text().strip() + "/classify"
        with urllib.request.urlopen(urllib.request.Request(url, body, {"content-type": "application/json"})) as answer:
            return [item["probs"][0] for item in json.load(answer)["data"]]

    with subprocess.Popen(command, stdin=subprocess.PIPE) as server:
        while not ready.exists():
            assert server.poll() is None, "the server has ended"
            time.sleep(0.2)
        yield Scorer(score, psutil.Process(server.pid))


def hugging_face(folder: Path, **options: object) -> Scorer:
    # sdpa lacks the soft cap of Gemma-2
    model = transformers.AutoModelForSequenceClassification.from_pretrained(
        folder, dtype=torch.float32, attn_implementation="eager", **options
    )

    def score(rows: Rows) -> list[float]:
        with torch.no_grad():
            return list(model(torch.tensor(rows), use_cache=False).logits[:, 0].tolist())

    return Scorer(score, psutil.Process())


def prepare_cache(folder: Path, is_cold: bool) -> None:
    for path in folder.rglob("*.safetensors"):
        with open(path, "rb") as file:
            os.fsync(file.fileno())
            if is_cold:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            else:
                file.read()


def compare(contenders: dict[str, Contender], folder: Path, tokens: int, rounds: int) -> None:
    for _ in range(rounds):
        rows = [random.choices(range(8, VOCAB), k=ROW_TOKENS) for _ in range(tokens // ROW_TOKENS)]
        expected: list[float] = []
        for name, contender in contenders.items():
            prepare_cache(folder, contender.is_cold)
            scores = contender.run(rows)
            expected = expected or scores
            error = max(abs(score - other) for score, other in zip(scores, expected, strict=True))
            assert error <= (0 if name.startswith("Assay") else 1e-4), f"{name}: the scores differ by {error}"

    print(f"{'medians':32} {'tokens/s':>9} {'tokens/processor s':>19} {'MB from disk':>13}")
    for name, contender in contenders.items():
        speed = tokens / statistics.median(contender.seconds)
        processor_speed = tokens / statistics.median(contender.processor_seconds)
        print(f"{name:32} {speed:9.1f} {processor_speed:19.1f} {contender.disk_bytes / 1e6:13.0f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--hidden", type=int, default=512, help="the width of the model, a multiple of 256")
    parser.add_argument("--tokens", type=int, default=2048)
    parser.add_argument("--threads", type=int, default=os.cpu_count())
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    torch.set_num_threads(args.threads)

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        model = folder / "model"
        shape = {"hidden_size": args.hidden, "intermediate_size": 8 * args.hidden, "vocab_size": VOCAB}
        heads = {"num_attention_heads": args.hidden // 128, "num_key_value_heads": args.hidden // 256}
        write_checkpoint(model, shape | heads)
        tenth = sum(path.stat().st_size for path in model.glob("*.safetensors")) // 10

        in_memory = stack.enter_context(assay(args.binary, model, "all", args.threads))
        from_disk = stack.enter_context(assay(args.binary, model, f"{tenth}B", args.threads))
        # transformers holds f32, so its tenth has twice the bytes
        offloaded = hugging_face(model, device_map="auto", max_memory={"cpu": 2 * tenth}, offload_folder=folder / "offload")
        contenders = {
            "Assay, all in memory": Contender(in_memory),
            "Assay, a tenth, warm": Contender(from_disk),
            "Assay, a tenth, cold": Contender(from_disk, is_cold=True),
            "transformers, a tenth, warm": Contender(offloaded),
            "transformers, a tenth, cold": Contender(offloaded, is_cold=True),
        }
        compare(contenders, folder, args.tokens, args.rounds)


if __name__ == "__main__":
    main()
