"""Write a checkpoint with the shape of Skywork-Reward-Gemma-2-27B, random bf16 weights and the demo's tokenizer."""

import argparse
import json
import math
import random
import shutil
import sys
from pathlib import Path
from typing import BinaryIO

import torch
import transformers

Shapes = dict[str, list[int]]

HERE = Path(__file__).resolve().parent
TOKENIZER = HERE.parents[1] / "demo/word-problems"
FILES = 12
BF16_BYTES = 2
# Matrices are written in bands of rows. In a sparse file, the end of each band of an MLP is a hole.
BAND_ROWS = 256
MIN_WRITTEN_ROWS = 16
# Each band is a random part of one pool of numbers, because drawing 27 billion takes many minutes.
POOL_NUMBERS = 1 << 25
SPARE_DISK_BYTES = 2 * 10**9


def size(shape: list[int]) -> int:
    return BF16_BYTES * math.prod(shape)


def tensor_shapes(folder: Path) -> Shapes:
    config = transformers.AutoConfig.from_pretrained(folder)
    with torch.device("meta"):
        model = transformers.Gemma2ForSequenceClassification(config)
    return {name: list(tensor.shape) for name, tensor in model.state_dict().items()}


def plan_mlp_rows(shapes: Shapes, disk_bytes: float) -> int:
    """Return the number of rows in each band of an MLP for which the disk has room."""
    total = sum(map(size, shapes.values()))
    mlp = sum(size(shape) for name, shape in shapes.items() if ".mlp." in name)
    rows = min(BAND_ROWS, int(BAND_ROWS * (disk_bytes - (total - mlp)) / mlp))

    need = f"the checkpoint has {total / 1e9:.1f} GB, and {disk_bytes / 1e9:.1f} GB of disk are available"
    if rows < MIN_WRITTEN_ROWS:
        least = total - mlp + mlp * MIN_WRITTEN_ROWS / BAND_ROWS
        sys.exit(f"error: {need}; even sparse files need {least / 1e9:.1f} GB: set TMPDIR to a larger disk")
    if rows < BAND_ROWS:
        print(f"{need}: {1 - rows / BAND_ROWS:.0%} of each MLP matrix are zeros, as holes of sparse files")
    return rows


def write_header(file: BinaryIO, shapes: Shapes) -> None:
    header: dict[str, object] = {"__metadata__": {"format": "pt"}}
    offset = 0
    for name, shape in shapes.items():
        header[name] = {"dtype": "BF16", "shape": shape, "data_offsets": [offset, offset + size(shape)]}
        offset += size(shape)

    text = json.dumps(header).encode()
    text += b" " * (-len(text) % 8)
    file.write(len(text).to_bytes(8, "little") + text)


def write_tensor(file: BinaryIO, shape: list[int], written_rows: int, pool: memoryview) -> None:
    row_bytes = BF16_BYTES * shape[-1]
    end = file.tell() + size(shape)
    for band in range(file.tell(), end, BAND_ROWS * row_bytes):
        length = min(written_rows * row_bytes, end - band)
        start = random.randrange(0, len(pool) - length, BF16_BYTES)
        file.seek(band)
        file.write(pool[start : start + length])
    file.seek(end)


def write_checkpoint(folder: Path, changes: dict[str, int], max_disk_bytes: float = math.inf) -> None:
    """Write the checkpoint, with these changes of its config. The index comes last."""
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "config.json").write_text(json.dumps(json.loads((HERE / "config.json").read_text()) | changes))
    for name in ["tokenizer.json", "tokenizer_config.json"]:
        shutil.copy(TOKENIZER / name, folder)
    shapes = tensor_shapes(folder)
    mlp_rows = plan_mlp_rows(shapes, min(max_disk_bytes, shutil.disk_usage(folder).free - SPARE_DISK_BYTES))

    random.seed(0)
    torch.manual_seed(0)
    pool = (0.02 * torch.randn(POOL_NUMBERS)).bfloat16().view(torch.uint8).numpy().data
    file_names = {
        name: f"model-{1 + index * FILES // len(shapes):05}-of-{FILES:05}.safetensors"
        for index, name in enumerate(shapes)
    }
    for file_name in sorted(set(file_names.values())):
        tensors = {name: shape for name, shape in shapes.items() if file_names[name] == file_name}
        with open(folder / file_name, "wb") as file:
            write_header(file, tensors)
            for name, shape in tensors.items():
                write_tensor(file, shape, mlp_rows if ".mlp." in name else BAND_ROWS, pool)
            file.truncate()

    index = {"metadata": {"total_size": sum(map(size, shapes.values()))}, "weight_map": file_names}
    (folder / "model.safetensors.index.json").write_text(json.dumps(index))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--shape", type=json.loads, default={}, help="changes of the config, as JSON")
    parser.add_argument("--disk-gb", type=float, default=math.inf, help="the most disk space to use")
    args = parser.parse_args()
    write_checkpoint(args.folder, args.shape, args.disk_gb * 1e9)
