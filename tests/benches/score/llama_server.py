"""A Llama reward model in llama.cpp with Q8_0 weights, for peers.py.

llama-server returns the last hidden state as an embedding, and the head is applied here.
"""

import contextlib
import functools
import json
import urllib.request
from pathlib import Path
from typing import Any

import gguf

from reuse import OPENER, START_TIMEOUT, Conversation, Scorer, serve


def write_gguf(model: Any, tokenizer: Path, path: Path) -> None:
    config = model.config
    # "llama-embed" would need no head over the vocabulary, but has other scores
    writer = gguf.GGUFWriter(path, "llama")
    writer.add_context_length(config.max_position_embeddings)
    writer.add_block_count(config.num_hidden_layers)
    writer.add_embedding_length(config.hidden_size)
    writer.add_feed_forward_length(config.intermediate_size)
    writer.add_head_count(config.num_attention_heads)
    writer.add_head_count_kv(config.num_key_value_heads)
    writer.add_layer_norm_rms_eps(config.rms_norm_eps)
    writer.add_rope_freq_base(config.rope_parameters["rope_theta"])

    bpe = json.loads(tokenizer.read_text())["model"]
    writer.add_tokenizer_model("gpt2")
    writer.add_token_list(sorted(bpe["vocab"], key=bpe["vocab"].get))
    writer.add_token_merges([" ".join(pair) for pair in bpe["merges"]])

    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config.num_hidden_layers)
    for name, tensor in model.model.state_dict(prefix="model.").items():
        values = tensor.numpy()
        if "q_proj" in name or "k_proj" in name:
            # llama.cpp rotates neighbours, and transformers the two halves of a head
            halves = values.reshape(-1, 2, config.head_dim // 2, config.hidden_size)
            values = halves.swapaxes(1, 2).reshape(values.shape)
        dtype = gguf.GGMLQuantizationType.Q8_0 if values.ndim == 2 else gguf.GGMLQuantizationType.F32
        writer.add_tensor(names.get_name(name, [".weight"]), gguf.quantize(values, dtype), raw_dtype=dtype)

    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


def score(url: str, head: Any, conversations: list[Conversation]) -> list[float]:
    body = json.dumps({"input": conversations, "embd_normalize": -1}).encode()
    request = urllib.request.Request(f"{url}/v1/embeddings", body, {"Content-Type": "application/json"})
    with OPENER.open(request, timeout=START_TIMEOUT) as response:
        return [float(head @ entry["embedding"]) for entry in json.load(response)["data"]]


def scorers(model: Any, folder: Path, threads: int, stack: contextlib.ExitStack) -> dict[str, Scorer]:
    """Start a server for each configuration."""
    path = folder / "q8_0.gguf"
    write_gguf(model, folder / "tokenizer.json", path)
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
