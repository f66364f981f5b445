"""Scores each line of its input as one synchronous batch of several trainers, and ends at the first failure.

The arguments are the length at which rollouts are truncated, and the gateways. TRL and verl use the real adapters with
their defaults. The others send the requests of their trainers, each on a new connection.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from http.client import HTTPException
from typing import Any
from urllib.request import Request, urlopen

from assay_reward import verl
from assay_reward.trl import RewardFunction

MAX_LENGTH = int(sys.argv[1])
OPTIONS: dict[str, Any] = {
    "url": sys.argv[2:],
    "max_length": MAX_LENGTH,
    "truncation": "right",
    "mixed_fingerprints": True,
}
HEADERS = {"content-type": "application/json", "authorization": f"Bearer {os.environ['ASSAY_API_KEY']}"}
MAX_CONNECTIONS = 1024
MAX_BATCH_SECONDS = 150


@dataclass(frozen=True)
class Route:
    """A trainer's route, with its timeout in seconds and its number of tries."""

    path: str
    timeout: float | None = None
    tries: int = 1

    async def post(self, url: str, body: object) -> Any:
        """Returns the body of the response."""
        address = f"{url}{self.path}?template=given&truncation=right&max_length={MAX_LENGTH}"
        request = Request(address, json.dumps(body).encode(), HEADERS)
        for _ in range(self.tries - 1):
            try:
                return await asyncio.to_thread(self._send, request)
            except (OSError, HTTPException):
                await asyncio.sleep(1)
        return await asyncio.to_thread(self._send, request)

    def _send(self, request: Request) -> Any:
        with urlopen(request, timeout=self.timeout) as response:
            return json.load(response)


OPENRLHF = Route("/get_reward", timeout=180, tries=5)
LLAMA_FACTORY = Route("/v1/score/evaluation")
# these two get a single try, which is stricter than their trainers are
VERL = Route("/verl/classify")
SLIME = Route("/slime/reward", timeout=120)


async def score_rollout(trainer: str, row: dict[str, str], url: str) -> Any:
    """Returns the reward for a trainer that asks for each one alone."""
    if trainer == "verl":
        return await verl.compute_score("run", row["response"], None, {"question": row["prompt"]}, **OPTIONS)
    if trainer == "verl_route":
        return (await VERL.post(url, {"input": row["text"], "use_activation": False}))["data"][-1]["probs"][-1]
    if trainer == "openrlhf":
        return (await OPENRLHF.post(url, {"query": [row["text"]]}))["rewards"][0]
    return await SLIME.post(url, row)


async def score_part(trainer: str, rows: list[dict[str, str]], url: str, trl: RewardFunction) -> Any:
    """Returns the rewards of one trainer."""
    if trainer == "trl":
        return await asyncio.to_thread(trl, [row["prompt"] for row in rows], [row["response"] for row in rows])
    if trainer == "llama_factory":
        return (await LLAMA_FACTORY.post(url, {"model": "model", "messages": [row["text"] for row in rows]}))["scores"]
    return await asyncio.gather(*(score_rollout(trainer, row, url) for row in rows))


async def main() -> None:
    """Answers each batch with a line."""
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(MAX_CONNECTIONS))
    trl = RewardFunction(**OPTIONS)

    while line := await asyncio.to_thread(sys.stdin.readline):
        batch = json.loads(line)
        start = time.monotonic()
        calls = [score_part(trainer, rows, batch["route_url"], trl) for trainer, rows in batch["parts"]]
        try:
            parts = await asyncio.wait_for(asyncio.gather(*calls), MAX_BATCH_SECONDS)
        except Exception:
            traceback.print_exc()
            # a normal exit would wait for the threads of the other calls
            os._exit(1)

        rewards = [reward for part in parts for reward in part]
        print(json.dumps({"rewards": rewards, "seconds": time.monotonic() - start, "adapter_url": trl.url}), flush=True)


asyncio.run(main())
