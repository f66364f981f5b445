#!/usr/bin/env python3
"""Make pairs.jsonl.gz: rows as RewardBench has them, with the scores that Hugging Face gives their responses.

    pip install torch transformers tokenizers safetensors
    ./pairs.py

The texts are made up, the subsets have as many rows as the real ones. A conversation is read as RewardBench's script reads
it: through the chat template, cut on the left to 2048 tokens, with one BOS. It is scored alone, in float64.
"""
import gzip
import json
import random

import torch
import transformers
from make import HERE, load, prose, score
from transformers import AutoTokenizer

MODEL = "gemma2-v4"
CARD = HERE.parent.parent / "crates/offline/evaluate/tests-data/model-card.json"
LONGEST = 2048
LONG = 0.001  # of the responses are longer


def token_ids(tok, prompt, response):
    turns = [{"role": "user", "content": prompt}, {"role": "assistant", "content": response}]
    text = tok.apply_chat_template(turns, tokenize=False)
    ids = tok(text, truncation=True, max_length=LONGEST)["input_ids"]
    return ids[1:] if ids[:2] == [tok.bos_token_id] * 2 else ids


def main():
    tok = AutoTokenizer.from_pretrained(HERE / MODEL, truncation_side="left")
    model, rng = load(HERE / MODEL, torch.float64), random.Random(2985)
    subsets = [subset for subset, rows in json.loads(CARD.read_text())["rows"].items() for _ in range(rows)]
    lines = []
    for number, subset in enumerate(subsets):
        prompt = prose(rng, 1)
        texts = [prose(rng, 200 if rng.random() < LONG else 1) for _ in range(2)]
        scores = [round(score(model, token_ids(tok, prompt, text)), 9) for text in texts]
        responses = dict(prompt=prompt, chosen=texts[0], chosen_model="a", rejected=texts[1], rejected_model="b")
        row = responses | dict(subset=subset, id=number, hugging_face=scores)
        lines.append(json.dumps(row, ensure_ascii=False) + "\n")
    (HERE / "pairs.jsonl.gz").write_bytes(gzip.compress("".join(lines).encode(), mtime=0))


if __name__ == "__main__":
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    torch.set_num_threads(2)
    main()
