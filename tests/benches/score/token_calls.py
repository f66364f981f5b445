"""Measure two kinds of calls with token ids, through a gateway and etcd, for `make bench`.

    python3 token_calls.py --assay target/dist/assay

- A list of whole conversations on two replicas, against one process with as many threads.
- A score after each token, against one score.

Each round has new tokens, and the median ratio of the rounds counts.
"""

import argparse
import contextlib
import json
import random
import tempfile
import time
import urllib.request
from pathlib import Path

import hugging_face
from cluster import Cluster, Layout
from results import median_ratio
from reuse import OPENER, Conversation

GOLDEN_MODEL = Path(__file__).resolve().parents[2] / "golden/qwen3"
# ordinary tokens of both models
VOCABULARY = range(300, 600)
PROMPT_TOKENS = 300
RESPONSE_TOKENS = [60, 100, 150, 230, 360, 570, 900, 1400]
SCORED_TOKENS = 2000

Item = dict[str, list[int]]


def tokens(count: int) -> Conversation:
    return random.choices(VOCABULARY, k=count)


def seconds(cluster: Cluster, items: list[Item]) -> float:
    body = json.dumps({"items": items}).encode()
    request = urllib.request.Request(f"{cluster.url}/assay/v1/score", body, {"Content-Type": "application/json"})
    start = time.perf_counter()
    with OPENER.open(request) as response:
        answer = response.read()
    elapsed = time.perf_counter() - start

    assert all(item["results"][0]["status"] == "ok" for item in json.loads(answer)["items"]), answer[:1000]
    return elapsed


def bench_list(one_process: Cluster, two_replicas: Cluster, rounds: int) -> None:
    alone, divided = [], []
    for _ in range(rounds):
        prompts = [tokens(PROMPT_TOKENS), tokens(PROMPT_TOKENS)]
        items = [{"input_ids": prompt + tokens(length)} for prompt in prompts for length in RESPONSE_TOKENS]
        alone.append(seconds(one_process, items))
        divided.append(seconds(two_replicas, items))
    print(f"a list of whole conversations, speed of two replicas: {median_ratio(alone, divided):.2f}")


def bench_steps(model: str, cluster: Cluster, rounds: int) -> None:
    positions = list(range(1, SCORED_TOKENS + 1))
    last, each = [], []
    for _ in range(rounds):
        last.append(seconds(cluster, [{"input_ids": tokens(SCORED_TOKENS)}]))
        each.append(seconds(cluster, [{"input_ids": tokens(SCORED_TOKENS), "step_positions": positions}]))
    print(f"{model}, time for a score after each of {SCORED_TOKENS} tokens: {median_ratio(each, last):.2f}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--assay", required=True)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()

    random.seed(1)
    with contextlib.ExitStack() as stack:
        model = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        hugging_face.write_model("small Llama", model)
        one_process = Cluster(stack, args.assay, model, Layout())

        bench_list(one_process, Cluster(stack, args.assay, model, Layout(replicas=2)), args.rounds)
        bench_steps("small Llama", one_process, args.rounds)
        bench_steps("tests/golden/qwen3", Cluster(stack, args.assay, GOLDEN_MODEL, Layout()), args.rounds)


if __name__ == "__main__":
    main()
