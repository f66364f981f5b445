#!/usr/bin/env python3
"""Write a whole reward model with dense random weights, and transformers' scores of real conversations.

    checkpoint.py SHAPE INPUTS FOLDER --device cuda:0

FOLDER/expected.json has the score of each conversation in f32, in bf16 alone, and in bf16 in a padded batch.
Long conversations follow, as token ids. They are prefixes of one text, so that one forward pass scores them all.
"""

import argparse
import json
import random
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import torch
import transformers
from processes import Json, report
from shapes import SHAPES, Shape

GROUPS = 24
GROUP_SIZE = 8
BATCH_SIZE = 16
# a forward pass of the 27B in f32 takes a second for 1,000 tokens
MAX_CHARACTERS = 600
FILES = 12
COPY_BYTES = 64 << 20


def build(shape: Shape, device: str) -> Any:
    config = transformers.AutoConfig.for_model(**shape.config, num_labels=1)
    # sdpa would ignore Gemma-2's soft cap
    attention = "eager" if config.model_type == "gemma2" else "sdpa"
    with torch.device(device):
        model = transformers.AutoModelForSequenceClassification.from_config(
            config, dtype=torch.float32, attn_implementation=attention
        )
    model.config.architectures = [type(model).__name__]
    model.config.dtype = torch.bfloat16

    # norms begin with equal weights, which would hide a mix-up
    for parameter in model.requires_grad_(False).parameters():
        if parameter.dim() == 1:
            parameter.add_(torch.randn_like(parameter) * 0.1)
    convert(model, torch.bfloat16)
    return model.eval()


def convert(model: Any, dtype: Any) -> None:
    """Converts the weights. `model.to` would also round the frequencies of RoPE."""
    for parameter in model.parameters():
        parameter.data = parameter.data.to(dtype)


def write_file(path: Path, tensors: dict[str, Any]) -> None:
    """Writes safetensors through a small buffer. The library's writer would copy the whole file to the host first."""
    header: Json = {}
    end = 0
    for name, tensor in tensors.items():
        header[name] = {"dtype": "BF16", "shape": list(tensor.shape), "data_offsets": [end, end + tensor.nbytes]}
        end += tensor.nbytes
    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)

    buffer = torch.empty(COPY_BYTES, dtype=torch.uint8, pin_memory=torch.cuda.is_available())
    with open(path, "wb") as file:
        file.write(len(text).to_bytes(8, "little") + text)
        for tensor in tensors.values():
            for part in tensor.view(-1).view(torch.uint8).split(COPY_BYTES):
                file.write(buffer[: len(part)].copy_(part).numpy().data)


def write_weights(model: Any, folder: Path) -> None:
    files: dict[str, dict[str, Any]] = {}
    tensors = model.state_dict()
    for index, (name, tensor) in enumerate(tensors.items()):
        number = 1 + index * FILES // len(tensors)
        files.setdefault(f"model-{number:05}-of-{FILES:05}.safetensors", {})[name] = tensor

    with ThreadPoolExecutor(FILES) as threads:
        list(threads.map(write_file, [folder / file for file in files], files.values()))
    weight_map = {name: file for file, tensors in files.items() for name in tensors}
    (folder / "model.safetensors.index.json").write_text(json.dumps({"metadata": {}, "weight_map": weight_map}))


def groups_of(pairs: list[Json]) -> list[list[Json]]:
    """Returns conversations group by group. A group has a short prompt, and short responses from any pair."""

    def is_short(messages: list[Json]) -> bool:
        return len(messages) == 1 and len(messages[0]["content"]) <= MAX_CHARACTERS

    prompts = [pair["prompt"] for pair in pairs if is_short(pair["prompt"])]
    responses = [pair[side] for pair in pairs for side in ("chosen", "rejected") if is_short(pair[side])]
    draw = random.Random(1)
    return [prompt + response for prompt in prompts[:GROUPS] for response in draw.sample(responses, GROUP_SIZE)]


def score(model: Any, tokenizer: Any, conversations: list[list[int]], batch_size: int) -> list[float]:
    scores = []
    for start in range(0, len(conversations), batch_size):
        batch = tokenizer.pad({"input_ids": conversations[start : start + batch_size]}, return_tensors="pt")
        scores += model(**batch.to(model.device), use_cache=False).logits[:, 0].tolist()
    return scores


def score_prefixes(model: Any, ids: list[int], lengths: range) -> list[float]:
    hidden = model.model(input_ids=torch.tensor([ids], device=model.device), use_cache=False).last_hidden_state
    return list(model.score(hidden[0, [length - 1 for length in lengths]])[:, 0].tolist())


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("shape", choices=SHAPES)
    parser.add_argument("inputs", type=Path)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--device", required=True)
    args = parser.parse_args()
    shape = SHAPES[args.shape]
    start = time.monotonic()

    shutil.copytree(args.inputs / shape.tokenizer, args.folder)
    torch.manual_seed(1)
    model = build(shape, args.device)
    model.config.save_pretrained(args.folder)
    write_weights(model, args.folder)
    report(name="written", seconds=time.monotonic() - start)

    tokenizer = transformers.AutoTokenizer.from_pretrained(args.folder, padding_side="right")
    tokenizer.pad_token_id = model.config.pad_token_id
    pairs = [json.loads(line) for line in (args.inputs / "pairs.jsonl").read_text().splitlines()]
    chats = groups_of(pairs)
    ids = [tokenizer.apply_chat_template(chat, return_dict=True)["input_ids"] for chat in chats]
    long_ids = tokenizer("\n\n".join(pair["chosen"][0]["content"] for pair in pairs))["input_ids"][: shape.long_lengths[0]]

    rows: list[Json] = [{"messages": chat, "input_ids": each} for chat, each in zip(chats, ids, strict=True)]
    for row, value in zip(rows, score(model, tokenizer, ids, BATCH_SIZE), strict=True):
        row["score_bf16_in_batch"] = value
    rows += [{"input_ids": long_ids[:length]} for length in shape.long_lengths]

    for key, dtype in (("score_bf16", torch.bfloat16), ("score", torch.float32)):
        convert(model, dtype)
        values = score(model, tokenizer, ids, 1) + score_prefixes(model, long_ids, shape.long_lengths)
        for row, value in zip(rows, values, strict=True):
            row[key] = value
        report(name=key, seconds=time.monotonic() - start)

    (args.folder / "expected.json").write_text(json.dumps(rows))
    report(transformers=transformers.__version__, torch=torch.__version__)


if __name__ == "__main__":
    main()
