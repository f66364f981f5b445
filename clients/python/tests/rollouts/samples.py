"""Samples a base model, which follows no template: it invents turns, and mostly writes until it is cut off."""

from __future__ import annotations

import hashlib
import json
from dataclasses import dataclass
from typing import Any

import torch
from transformers import AutoModelForCausalLM, AutoTokenizer

from served import ROOT

POLICY = "HuggingFaceTB/SmolLM2-135M"
CACHE = ROOT / "target/python/samples"
GROUP_SIZE = 100
MAX_NEW_TOKENS = 32
QUESTIONS = ["What is 12 - 4?", "Say hi.", "Which HTML tag strikes out text?", "Write a chat as JSON.", "Thanks, bye!"]
TEMPLATES = {"plain": "User: {}\nAssistant:", "chatml": "<|im_start|>user\n{}<|im_end|>\n<|im_start|>assistant\n"}


@dataclass(frozen=True)
class Sample:
    question: str
    prompt: str
    ids: list[int]
    """The generated tokens, with the end token unless the sample was cut off."""


def load_samples(policy_format: str) -> list[Sample]:
    """Returns a group for each question. Each is generated only once."""
    samples = []
    for question in QUESTIONS:
        prompt = TEMPLATES[policy_format].format(question)
        key = hashlib.sha256(json.dumps([POLICY, prompt, GROUP_SIZE, MAX_NEW_TOKENS]).encode()).hexdigest()[:8]
        file = CACHE / f"{key}.json"
        if not file.exists():
            CACHE.mkdir(parents=True, exist_ok=True)
            file.write_text(json.dumps(generate(prompt, seed=int(key, 16))))
        samples += [Sample(question, prompt, ids) for ids in json.loads(file.read_text())]
    return samples


def generate(prompt: str, seed: int) -> list[list[int]]:
    tokenizer = AutoTokenizer.from_pretrained(POLICY)
    model: Any = AutoModelForCausalLM.from_pretrained(POLICY, dtype=torch.float32)
    inputs = tokenizer([prompt] * GROUP_SIZE, return_tensors="pt")
    end = tokenizer.eos_token_id

    # the prompt is computed once for the group
    with torch.no_grad():
        cache = model(inputs["input_ids"][:1, :-1]).past_key_values
    cache.batch_repeat_interleave(GROUP_SIZE)

    torch.manual_seed(seed)
    sampling = {"do_sample": True, "temperature": 1.0, "top_k": 0, "max_new_tokens": MAX_NEW_TOKENS}
    outputs = model.generate(**inputs, **sampling, past_key_values=cache, pad_token_id=end)
    responses = outputs[:, inputs["input_ids"].shape[1] :].tolist()
    return [ids[: ids.index(end) + 1] if end in ids else ids for ids in responses]
