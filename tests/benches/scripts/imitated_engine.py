"""An imitation of vLLM that only waits, for a real gateway to stand before. Its score is the number of tokens."""

import asyncio
import contextlib
import json
import os
import re
import subprocess
import time
from pathlib import Path
from typing import Any

MODEL = Path(__file__).resolve().parents[3] / "demo/word-problems"


class Engine:
    """Answers a number of questions at a time. Each takes some seconds, and some more for each token."""

    def __init__(self, seconds: float, tokenizer: Any, slots: int = 1, token_seconds: float = 0) -> None:
        self.seconds = seconds
        self.token_seconds = token_seconds
        self.tokenizer = tokenizer
        self._free_at = asyncio.Queue[float]()
        for _ in range(slots):
            self._free_at.put_nowait(0.0)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, EOFError), contextlib.closing(writer):
            while head := await reader.readuntil(b"\r\n\r\n"):
                length = re.search(rb"(?i)content-length: (\d+)", head)
                body = json.loads(await reader.readexactly(int(length[1]) if length else 0) or "{}")
                answer = json.dumps(await self.answer(body, reader)).encode()
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: %d\r\n\r\n%b" % (len(answer), answer))

    async def answer(self, body: dict[str, Any], reader: asyncio.StreamReader) -> object:
        if not body:
            return {"data": [{"id": "rm", "owned_by": "vllm", "max_model_len": 65536}]}
        if "prompt" in body:
            return {"tokens": self.tokenizer.encode(body["prompt"], add_special_tokens=False).ids}

        tokens = len(body["input"])
        arrived_at = time.monotonic()
        free_at = await self._free_at.get()
        try:
            if reader.at_eof():
                raise EOFError  # vLLM drops a waiting request whose client has left
            free_at = max(free_at, arrived_at) + self.seconds + tokens * self.token_seconds
            await asyncio.sleep(free_at - time.monotonic())
        finally:
            self._free_at.put_nowait(free_at)
        return {"model": "rm", "data": [{"probs": [tokens]}], "usage": {"prompt_tokens": tokens}}


def write_reward(folder: Path, urls: list[str], window: int | None, options: str = "", model: Path = MODEL) -> Path:
    """Writes the file of a reward that such engines compute, and its known answers."""
    row = {"prompt": "What is 12 - 4?", "responses": ["It is 8." * count for count in (1, 5, 9, 20)]}
    command = [os.environ["ASSAY_BINARY"], "score", str(model)]
    scored = subprocess.run(command, input=json.dumps(row), text=True, capture_output=True, check=True)
    (folder / "known.jsonl").write_text(json.dumps(row | {"expected": json.loads(scored.stdout)["tokens"]}))

    engine = f'urls = {json.dumps(urls)}\nname = "rm"\nknown_answers = "known.jsonl"\n'
    if window:
        engine += f"window = {window}"
    reward = folder / "quality.toml"
    reward.write_text(f'model = "{model}"\n{options}\n[engine]\n{engine}')
    return reward
