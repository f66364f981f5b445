"""Measure a rubric as one item of a judge, for `make bench`.

    python3 rubric.py --assay target/dist/assay [--model FOLDER]

The item has a prompt of 200 tokens, 8 responses of 500 tokens and 10 criteria. The tokens that the shard computes are
divided by those of the prefix tree of the 80 questions. transformers gets the token ids of these questions, in batches
of 8 without padding, and computes the logits of the last position only. Both take turns, and the median ratio of the
rounds counts. Each round has new text and a new tenant, so that no cache helps.

The default model has the shape and the tokenizer of SmolLM2-135M-Instruct, 8 of its 30 layers, and random weights.
Without transformers, it is a golden checkpoint, and only tokens are counted.
"""

import argparse
import importlib.util
import itertools
import json
import os
import random
import re
import statistics
import tempfile
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from results import record
from reuse import OPENER, START_TIMEOUT, free_port, serve

SHAPE = "HuggingFaceTB/SmolLM2-135M-Instruct"
LAYERS = 8
GOLDEN = Path(__file__).resolve().parents[2] / "golden/language-model"
# random weights give the labels no mass
JUDGE = 'extends = "default"\nmin_mass = 0.0\n'

PROMPT_TOKENS = 200
RESPONSES = 8
RESPONSE_TOKENS = 500
CRITERIA = 10
CRITERION_TOKENS = 16
BATCH = 8

MAX_TOKEN_RATIO = 1.05
MIN_SPEED_RATIO = 6
MAX_DIFFERENCE = 1e-4

Json = dict[str, Any]


@dataclass
class Round:
    """Assay's work on one item."""

    questions: list[Json]
    verdicts: list[Json]
    computed_tokens: int
    seconds: float


class Transformers:
    """Scores each question as a row of its own."""

    def __init__(self, folder: Path, threads: int) -> None:
        import torch
        import transformers

        torch.set_num_threads(threads)
        self.model: Any = transformers.AutoModelForCausalLM.from_pretrained(folder, dtype=torch.float32)
        self.score([{"ids": list(range(300)), "label_ids": [0]}] * BATCH)

    def score(self, questions: list[Json]) -> list[Json]:
        """Return the probabilities and the mass of each question's labels."""
        import torch

        def length(index: int) -> int:
            return len(questions[index]["ids"])

        verdicts = {}
        for _, equally_long in itertools.groupby(sorted(range(len(questions)), key=length), key=length):
            while batch := list(itertools.islice(equally_long, BATCH)):
                ids = torch.tensor([questions[index]["ids"] for index in batch])
                with torch.inference_mode():
                    logits = self.model(ids, logits_to_keep=1, use_cache=False).logits[:, -1]
                for index, row in zip(batch, logits.log_softmax(-1)):
                    labels = row[questions[index]["label_ids"]]
                    mass = labels.exp().sum().item()
                    verdicts[index] = {"probabilities": labels.softmax(-1).tolist(), "label_mass": mass}
        return [verdicts[index] for index in range(len(questions))]


def write_model(folder: Path) -> Path:
    import torch
    import transformers

    torch.manual_seed(1)
    config = transformers.AutoConfig.from_pretrained(SHAPE, num_hidden_layers=LAYERS)
    model_class: Any = transformers.AutoModelForCausalLM
    model_class.from_config(config, dtype=torch.float32).save_pretrained(folder)
    transformers.AutoTokenizer.from_pretrained(SHAPE).save_pretrained(folder)
    return folder


def one_token_words(model: Path) -> list[str]:
    """Return the words of the vocabulary that begin with a space."""
    vocabulary = json.loads((model / "tokenizer.json").read_text(encoding="utf-8"))["model"]["vocab"]
    return [token[1:] for token in vocabulary if re.fullmatch("[Ġ▁][a-z]+", token)]


def make_item(words: list[str]) -> Json:
    def text(tokens: int) -> str:
        return " ".join(random.choices(words, k=tokens))

    return {
        "prompt": text(PROMPT_TOKENS),
        "responses": [text(RESPONSE_TOKENS) for _ in range(RESPONSES)],
        "rubric": [text(CRITERION_TOKENS) for _ in range(CRITERIA)],
    }


def post(url: str, item: Json, tenant: str) -> list[Json]:
    """Return the result of each response."""
    headers = {"Content-Type": "application/json", "x-assay-tenant": tenant}
    request = urllib.request.Request(url, json.dumps({"items": [item]}).encode(), headers)
    with OPENER.open(request, timeout=START_TIMEOUT) as response:
        results: list[Json] = json.load(response)["items"][0]["results"]
    assert all(result["status"] == "ok" for result in results), results[0]
    return results


def computed_tokens(metrics_url: str) -> int:
    with OPENER.open(metrics_url, timeout=START_TIMEOUT) as response:
        counts = re.findall(r"^assay_shard_tokens_computed_total\S* (\S+)", response.read().decode(), re.MULTILINE)
    assert counts, "the shard does not count its tokens"
    return round(sum(map(float, counts)))


def run_assay(url: str, metrics_url: str, item: Json, tenant: str) -> Round:
    before = computed_tokens(metrics_url)
    start = time.perf_counter()
    results = post(f"{url}/assay/v1/score", item, tenant)
    seconds = time.perf_counter() - start

    # afterwards, so that the time includes tokenizing
    texts = post(f"{url}/assay/v1/tokenize", item, tenant)
    return Round(
        questions=[question for text in texts for question in text["questions"]],
        verdicts=[verdict for result in results for verdict in result["criteria"]],
        computed_tokens=computed_tokens(metrics_url) - before,
        seconds=seconds,
    )


def prefix_tree_tokens(questions: list[Json]) -> int:
    """Return the least number of tokens to compute. In sorted order, each row shares the most with its neighbour."""
    rows = sorted(question["ids"] for question in questions)
    shared = (len(os.path.commonprefix(pair)) for pair in zip(rows, rows[1:]))
    return sum(map(len, rows)) - sum(shared)


def largest_difference(ours: list[Json], theirs: list[Json]) -> float:
    """Return the largest difference of two probabilities, or the relative one of two label masses."""
    differences: list[float] = []
    for our, their in zip(ours, theirs, strict=True):
        differences += [abs(a - b) for a, b in zip(our["probabilities"], their["probabilities"], strict=True)]
        differences.append(abs(our["label_mass"] / their["label_mass"] - 1))
    return max(differences)


def report(rounds: list[Round], their_seconds: list[float]) -> None:
    ratio = statistics.median(each.computed_tokens / prefix_tree_tokens(each.questions) for each in rounds)
    verdict = "" if ratio <= MAX_TOKEN_RATIO else "  MISSED"
    print(f"{'computed / least possible':<30}{ratio:>7.3f}  (aim {MAX_TOKEN_RATIO}){verdict}")
    if not their_seconds:
        print("no comparison of times without torch and transformers")
        return

    ratio = statistics.median(seconds / each.seconds for each, seconds in zip(rounds, their_seconds))
    verdict = "" if ratio >= MIN_SPEED_RATIO else "  MISSED"
    print(f"{'speed / transformers':<30}{ratio:>7.2f}  (aim {MIN_SPEED_RATIO}){verdict}")

    tokens = [sum(len(question["ids"]) for question in each.questions) for each in rounds]
    ours = [count / each.seconds for count, each in zip(tokens, rounds)]
    theirs = [count / seconds for count, seconds in zip(tokens, their_seconds)]
    record(f"judge, rubric of {CRITERIA} criteria", "f32", "transformers", ours, theirs)


def measure(args: argparse.Namespace, model: Path, judge: Path, reference: Transformers | None) -> None:
    words = one_token_words(model)
    metrics_address = f"127.0.0.1:{free_port()}"
    command = [args.assay, "up", str(model), "--judge", str(judge), "--threads", str(args.threads)]
    command += ["--listen", "127.0.0.1:PORT", "--http", metrics_address]

    def warm_up(url: str) -> None:
        post(f"{url}/assay/v1/score", {"prompt": "a", "response": "b", "rubric": "c"}, "warm-up")

    rounds = []
    their_seconds = []
    with serve(command, {}, warm_up) as url:
        for number in range(args.rounds):
            ours = run_assay(url, f"http://{metrics_address}/metrics", make_item(words), f"round-{number}")
            rounds.append(ours)
            assert len(ours.questions) == RESPONSES * CRITERIA
            tokens = sum(len(question["ids"]) for question in ours.questions)
            least = prefix_tree_tokens(ours.questions)
            print(f"{tokens} tokens, least {least}; Assay computes {ours.computed_tokens} in {ours.seconds:.2f} s")
            if reference is None:
                continue

            start = time.perf_counter()
            verdicts = reference.score(ours.questions)
            their_seconds.append(time.perf_counter() - start)
            difference = largest_difference(ours.verdicts, verdicts)
            print(f"transformers takes {their_seconds[-1]:.2f} s; largest difference {difference:.1e}", flush=True)
            assert difference < MAX_DIFFERENCE, "transformers has other probabilities"
    report(rounds, their_seconds)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--assay", required=True)
    parser.add_argument("--model", type=Path)
    parser.add_argument("--threads", type=int, default=2)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()

    random.seed(1)
    has_transformers = all(importlib.util.find_spec(package) for package in ("torch", "transformers"))
    with tempfile.TemporaryDirectory() as folder:
        judge = Path(folder, "judge.toml")
        judge.write_text(JUDGE)
        model = args.model or (write_model(Path(folder, "model")) if has_transformers else GOLDEN)
        measure(args, model, judge, Transformers(model, args.threads) if has_transformers else None)


if __name__ == "__main__":
    main()
