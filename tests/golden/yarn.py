#!/usr/bin/env python3
"""Make yarn.json: the scores that Hugging Face gives golden checkpoints whose config.json is changed to use YaRN.

    pip install torch transformers tokenizers safetensors
    ./yarn.py

yarn.json is [{model, config, rows: [{score}]}]. `config` has the fields that are replaced, and `rows` the float64 scores
of the first conversations in the checkpoint's expected.json.
"""
import json
import shutil
import tempfile
from pathlib import Path
from typing import Any

import torch
import transformers
from make import HERE, load, score

CONVERSATIONS = 8
ORIGINAL = "original_max_position_embeddings"

CASES: list[tuple[str, dict[str, Any]]] = [
    # as Qwen describes it for long texts; most conversations are longer than max_position_embeddings
    ("qwen2", {"max_position_embeddings": 128, "rope_scaling": {"type": "yarn", "factor": 4.0, ORIGINAL: 128}}),
    ("qwen3", {"rope_parameters": {
        "rope_type": "yarn", "rope_theta": 1e6, "factor": 32.0, ORIGINAL: 4096, "beta_fast": 16.0, "beta_slow": 2.0,
        "truncate": False, "mscale": 1.0, "mscale_all_dim": 0.7}}),
    # a quarter of each head is rotated
    ("qwen3_5", {"rope_parameters": {
        "rope_type": "yarn", "rope_theta": 1e5, "factor": 4.0, ORIGINAL: 512, "partial_rotary_factor": 0.25,
        "mrope_interleaved": True, "mrope_section": [3, 3, 2]}}),
    # a soft cap follows the attention factor; the factor is the ratio of the two lengths
    ("gemma2-v5", {"max_position_embeddings": 2048, ORIGINAL: 256, "rope_parameters": {
        "rope_type": "yarn", "rope_theta": 1e4, "factor": None, ORIGINAL: 256, "attention_factor": 1.25}}),
    # only the layers without a window are scaled
    ("gemma3", {"rope_parameters": {
        "full_attention": {"rope_type": "yarn", "rope_theta": 1e5, "factor": 8.0, ORIGINAL: 64},
        "sliding_attention": {"rope_type": "default", "rope_theta": 2000.0}}}),
]


def scores(name: str, changes: dict[str, Any]) -> list[float]:
    """Return the scores of a checkpoint with these fields in its config.json."""
    rows = json.loads((HERE / name / "expected.json").read_text())[:CONVERSATIONS]

    with tempfile.TemporaryDirectory() as folder:
        shutil.copytree(HERE / name, folder, dirs_exist_ok=True)
        config = Path(folder) / "config.json"
        config.write_text(json.dumps(json.loads(config.read_text()) | changes))
        model = load(folder, torch.float64)
        found = [score(model, row["input_ids"]) for row in rows]

    moved = [abs(new - row["score"]) for new, row in zip(found, rows)]
    print(f"{name}: YaRN moves a score by {min(moved):.1e} to {max(moved):.1e}")
    return found


def main() -> None:
    cases = [
        {"model": name, "config": changes, "rows": [{"score": value} for value in scores(name, changes)]}
        for name, changes in CASES
    ]
    (HERE / "yarn.json").write_text("[\n" + ",\n".join(map(json.dumps, cases)) + "\n]\n")


if __name__ == "__main__":
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    torch.set_num_threads(1)
    main()
