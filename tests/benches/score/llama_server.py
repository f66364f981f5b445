"""A Llama reward model in llama.cpp with Q8_0 weights, for peers.py.

llama-server returns the last hidden state as an embedding, and the head is applied here.
"""

import contextlib
import functools
import json
import urllib.request
from pathlib import Path
from typing import Any

from reuse import OPENER, START_TIMEOUT, Conversation, Scorer, serve
from to_gguf import write_gguf


def score(url: str, head: Any, conversations: list[Conversation]) -> list[float]:
    body = json.dumps({"input": conversations, "embd_normalize": -1}).encode()
    request = urllib.request.Request(f"{url}/v1/embeddings", body, {"Content-Type": "application/json"})
    with OPENER.open(request, timeout=START_TIMEOUT) as response:
        return [float(head @ entry["embedding"]) for entry in json.load(response)["data"]]


def scorers(model: Any, folder: Path, threads: int, stack: contextlib.ExitStack) -> dict[str, Scorer]:
    """Start a server for each configuration."""
    path = folder / "q8_0.gguf"
    write_gguf(model, folder / "tokenizer.json", path, "Q8_0")
    head = model.score.weight[0].numpy()

    def warm_up(url: str) -> None:
        score(url, head, [[300, 301]])

    command = ["llama-server", "--model", str(path), "--host", "127.0.0.1", "--port", "PORT", "--threads", str(threads)]
    command += ["--embeddings", "--pooling", "last", "--parallel", "1", "--cache-ram", "0", "--n-gpu-layers", "0"]
    configurations: dict[str, Scorer] = {}
    for flash in ("on", "off"):
        url = stack.enter_context(serve([*command, "--flash-attn", flash], {"OMP_NUM_THREADS": str(threads)}, warm_up))
        configurations[f"flash attention {flash}"] = functools.partial(score, url, head)
    return configurations
