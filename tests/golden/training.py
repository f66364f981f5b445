#!/usr/bin/env python3
"""Train a golden checkpoint for three steps with PyTorch, and record the numbers that `crates/offline/train` must reproduce.

    pip install torch transformers tokenizers safetensors
    ./training.py

training.json: {model, pairs, steps, rewards}. `pairs` has the rows of the checkpoint's expected.json that are the chosen
and the rejected conversation, `steps` the loss and the norm of the gradients before each step, and `rewards` the scores
of each pair afterwards. All weights are trained, in float64.
"""
import json
from typing import Any

import torch
from make import HERE, load
from torch.nn.functional import logsigmoid

MODEL = "qwen3"
PAIRS = [(0, 1), (8, 9), (11, 10), (13, 12)]
STEPS = 3
RATE = 1e-4
DECAY = 0.1


def rewards(model: torch.nn.Module, rows: list[dict[str, Any]]) -> torch.Tensor:
    """Return the rewards of all pairs, [pairs, 2]. Each conversation is computed alone."""
    one = lambda row: model(torch.tensor([rows[row]["input_ids"]]), use_cache=False).logits[0, 0]
    return torch.stack([torch.stack([one(row) for row in pair]) for pair in PAIRS])


def main() -> None:
    rows = json.loads((HERE / MODEL / "expected.json").read_text())
    model = load(HERE / MODEL, torch.float64)
    parameters = list(model.parameters())
    groups = [
        {"params": [it for it in parameters if it.ndim > 1], "weight_decay": DECAY},
        {"params": [it for it in parameters if it.ndim == 1], "weight_decay": 0.0},
    ]
    optimizer = torch.optim.AdamW(groups, lr=RATE, betas=(0.9, 0.999), eps=1e-8)
    schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: 1 - step / STEPS)
    steps = []
    for _ in range(STEPS):
        optimizer.zero_grad()
        chosen, rejected = rewards(model, rows).T
        loss = -logsigmoid(chosen - rejected).mean()
        loss.backward()
        norm = torch.nn.utils.clip_grad_norm_(parameters, 1.0)
        steps.append({"loss": loss.item(), "gradient": norm.item()})
        optimizer.step()
        schedule.step()
    with torch.inference_mode():
        after = rewards(model, rows).tolist()
    recorded = {"model": MODEL, "pairs": PAIRS, "steps": steps, "rewards": after}
    (HERE / "training.json").write_text(json.dumps(recorded, indent=1) + "\n")


if __name__ == "__main__":
    main()
