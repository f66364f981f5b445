#!/usr/bin/env python3
"""Computes known answers with transformers, for a reward model that only an engine can serve.

    known-answers.py MODEL ROWS.jsonl > known_answers.jsonl

Each row has `messages`, or a `prompt` with a `response` or `responses`. It needs torch and transformers. The model runs
on the CPU in f32, so it takes four bytes of memory for each parameter.
"""

import json
import sys
from pathlib import Path
from typing import Any

import torch
from transformers import AutoModelForSequenceClassification, AutoTokenizer

Messages = list[dict[str, Any]]


def as_messages(role: str, value: str | Messages) -> Messages:
    return [{"role": role, "content": value}] if isinstance(value, str) else value


def read_conversations(path: str) -> list[dict[str, Any]]:
    """Returns a row with `messages` for each response. It keeps the column `tolerance`."""
    conversations = []
    for number, line in enumerate(Path(path).read_bytes().splitlines(), 1):
        if not line.strip():
            continue
        try:
            row = json.loads(line)
            kept = {"tolerance": row["tolerance"]} if "tolerance" in row else {}
            if "messages" in row:
                conversations.append({"messages": row["messages"], **kept})
                continue
            for response in row.get("responses") or [row["response"]]:
                messages = as_messages("user", row["prompt"]) + as_messages("assistant", response)
                conversations.append({"messages": messages, **kept})
        except (ValueError, KeyError, TypeError, AttributeError):
            sys.exit(f"{path}:{number}: expected a JSON object with messages, or with prompt and response or responses")
    return conversations


def main(name: str, path: str) -> None:
    conversations = read_conversations(path)
    tokenizer = AutoTokenizer.from_pretrained(name)
    # the other implementations of attention ignore Gemma-2's cap
    model, report = AutoModelForSequenceClassification.from_pretrained(
        name, dtype=torch.float32, attn_implementation="eager", output_loading_info=True
    )
    if report["missing_keys"]:
        sys.exit(f"{name} lacks {sorted(report['missing_keys'])}, so its scores would be random: name a reward model")

    for number, row in enumerate(conversations, 1):
        inputs = tokenizer.apply_chat_template(row["messages"], return_tensors="pt", return_dict=True)
        with torch.no_grad():
            score = model(inputs["input_ids"]).logits[0, 0].item()
        print(json.dumps({**row, "expected": score}))
        print(f"{number} of {len(conversations)}: {score:.4f}", file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
