#!/usr/bin/env python3
"""Measures the client's processor time for each of many concurrent calls of verl's function.

    PYTHONPATH=clients/python/src ASSAY_BINARY=... tests/benches/scripts/bench-client.py [CALLS]

The server truncates the responses, because its time does not count. Prints a line of JSON for each batch.
"""

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any

from assay_reward import serve, verl

MODEL = Path(__file__).resolve().parents[3] / "tests/golden/gemma2-v5"
OPTIONS: dict[str, Any] = {"policy_format": "literal", "missing": -50, "truncation": "left", "max_length": 8}
GROUP_SIZE = 8
BATCHES = 3
# 2,000 characters
REASONING = "First add the ones, then carry the ten.\n" * 50


async def reward(url: str, index: int) -> float:
    group = index // GROUP_SIZE
    extra_info = {"question": f"What is {group} + 3?", "split": "train", "index": group, "num_turns": 2}
    return float(await verl.compute_score("sums", f"{REASONING}It is {index}.", "", extra_info, url=url, **OPTIONS))


async def measure(url: str, calls: int) -> None:
    for batch in range(BATCHES):
        started = time.process_time()
        rewards = await asyncio.gather(*(reward(url, index) for index in range(calls)))
        milliseconds = round(1000 * (time.process_time() - started) / calls, 3)
        assert OPTIONS["missing"] not in rewards
        print(json.dumps({"batch": batch, "calls": calls, "cpu_ms_per_call": milliseconds, "sum": sum(rewards)}))


if __name__ == "__main__":
    with serve(MODEL, threads=1, progress=False) as client:
        asyncio.run(measure(client.url, int(sys.argv[1]) if sys.argv[1:] else 8192))
