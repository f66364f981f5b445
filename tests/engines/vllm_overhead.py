"""Times an RL step in the real vLLM, with and without a gateway before it: `make bench-engines`."""

import statistics
import time

from vllm_bf16 import check_guide, classify, computed_tokens, new_groups, time_gateway, tokenize
from vllm_guide import in_new_folder, serve

ROUNDS = 7


def time_vllm() -> float:
    start = time.perf_counter()
    pairs = [(group["prompt"], response) for group in new_groups(4) for response in group["responses"]]
    classify(tokenize([[{"role": "user", "content": a}, {"role": "assistant", "content": b}] for a, b in pairs]))
    return time.perf_counter() - start


def measure_overhead() -> None:
    rounds = []
    for _ in range(ROUNDS):
        # the periodic checks must not slow the run without a gateway
        with serve("--reward", "vllm.toml") as url:
            before = computed_tokens()
            seconds = time_gateway(url)
            tokens = computed_tokens() - before
        classify([1, 2])
        rounds.append((seconds, time_vllm()))
        print(f"{seconds:.1f} s for {tokens:.0f} tokens through the gateway, {rounds[-1][1]:.1f} s without", flush=True)
    gateway, alone = map(statistics.median, zip(*rounds, strict=True))
    print(f"an RL step takes {gateway:.2f} s through the gateway and {alone:.2f} s without: {gateway / alone:.3f}")


if __name__ == "__main__":
    with in_new_folder():
        # this writes the reward file and its known answers
        check_guide()
        measure_overhead()
