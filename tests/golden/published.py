#!/usr/bin/env python3
"""Write published.json: features of a published model, computed by Hugging Face transformers in float64.

    pip install torch transformers
    ./published.py

The features of a conversation are the hidden state of its last token that is not padding, after the final norm. The
file has their product with the fixed head sin(1), sin(2), ..., so that it stays small.
"""
import json
from pathlib import Path

import torch
from transformers import AutoModel, AutoTokenizer

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
HERE = Path(__file__).parent


def conversations() -> list[list[dict[str, str]]]:
    card = json.loads((HERE / "../../docs/model-card.jsonl").read_text())
    said = [
        [{"role": "system", "content": "You answer in French."}, {"role": "user", "content": "Où est la gare ?"},
         {"role": "assistant", "content": "Elle est à 300 m, derrière l’église. 🚉"}],
        [{"role": "user", "content": "Sort   3, 12 and 7.\n\n```python\nsorted([3,  12, 7])\n```"},
         {"role": "assistant", "content": "[3, 7, 12]"}, {"role": "user", "content": "And 数字 ١٢?"},
         {"role": "assistant", "content": "  12 as well.\n"}],
    ]
    return [card["prompt"] + [{"role": "assistant", "content": text}] for text in card["responses"]] + said


def main() -> None:
    tokenizer = AutoTokenizer.from_pretrained(MODEL)
    model = AutoModel.from_pretrained(MODEL, dtype=torch.float64).eval()
    head = torch.sin(torch.arange(1, model.config.hidden_size + 1, dtype=torch.float64))
    rows = []
    for messages in conversations():
        ids = tokenizer.apply_chat_template(messages, tokenize=True, return_dict=False)
        last = max(place for place, token in enumerate(ids) if token != model.config.pad_token_id)
        with torch.no_grad():
            features = model(torch.tensor([ids])).last_hidden_state[0, last]
        rows.append({"messages": messages, "tokens": len(ids), "product": float(features @ head)})
    text = json.dumps({"model": MODEL, "conversations": rows}, indent=1, ensure_ascii=False)
    (HERE / "published.json").write_text(text + "\n")


if __name__ == "__main__":
    main()
