#!/usr/bin/env python3
"""Make a small language model, and compute the logits of labels with Hugging Face transformers in float64.

    pip install torch transformers tokenizers safetensors
    ./labels.py                 remake language-model/ and labels.json
    ./labels.py --published     remake published_labels.json, which downloads a model

An answer is {labels, logits, log_sum_exp}: token ids, their logits after the last token, and the logarithm of the sum
of exp(logit) over the whole vocabulary.
"""
import argparse
import json
import shutil
import tempfile
from pathlib import Path
from typing import Any

import torch
import transformers
from make import HERE, Recipe, make_config, weight_law, whole_precision
from published import MODEL, conversations
from safetensors.torch import load_file, save_file
from transformers import AutoModelForCausalLM, AutoModelForImageTextToText, AutoTokenizer, PreTrainedModel

Json = dict[str, Any]

LANGUAGE_MODEL = HERE / "language-model"
RECIPE = Recipe("llama", seed=31, layers=2, heads=4, kv_heads=4, head_dim=32, intermediate=64)
# Words that become one token each. Letters and digits are tokens already.
LABEL_WORDS = ["Yes", "No", "yes", "no", "ĠYes", "ĠNo", "safe", "unsafe", "[["]
# The model gives each of these pairs almost half of the probability, so that a judge finds their mass sufficient.
LIKELY_PAIRS = [("Yes", "No"), ("A", "B")]
CONVERSATIONS = 4

# Golden reward models as language models: the base, fields that replace those of its config.json (None removes one),
# and whether a language head is stored. Such a head is the embedding with its rows in reverse order.
CASES: dict[str, tuple[str, Json, bool]] = {
    "gemma2, default cap": ("gemma2-v5", dict(architectures=["Gemma2ForCausalLM"], final_logit_softcapping=None), False),
    "gemma2, cap": ("gemma2-v4", dict(architectures=["Gemma2ForCausalLM"], final_logit_softcapping=3.0), False),
    "gemma3, tied by default": (
        "gemma3", dict(architectures=["Gemma3ForCausalLM"], final_logit_softcapping=None, tie_word_embeddings=None), False),
    "gemma3, cap": ("gemma3", dict(architectures=["Gemma3ForCausalLM"], final_logit_softcapping=2.0), False),
    "mistral": ("mistral", dict(architectures=["MistralForCausalLM"]), True),
    "qwen2": ("qwen2", dict(architectures=["Qwen2ForCausalLM"]), True),
    "qwen3, tied": ("qwen3", dict(architectures=["Qwen3ForCausalLM"]), False),
    "qwen3, tied with a stored head": ("qwen3", dict(architectures=["Qwen3ForCausalLM"]), True),
    "qwen3_5": ("qwen3_5", dict(architectures=["Qwen3_5ForCausalLM"]), True),
    "qwen3_5, images": ("qwen3_5-images", dict(architectures=["Qwen3_5ForConditionalGeneration"]), True),
}


def load(model: Path | str, reads_images: bool = False) -> PreTrainedModel:
    auto_class = AutoModelForImageTextToText if reads_images else AutoModelForCausalLM
    return auto_class.from_pretrained(model, dtype=torch.float64, attn_implementation="eager").eval()


def answer(model: PreTrainedModel, ids: list[int], labels: list[int]) -> Json:
    with torch.inference_mode(), whole_precision(model):
        logits = model(torch.tensor([ids]), use_cache=False, logits_to_keep=1).logits[0, -1]
    assert logits.dtype == torch.float64
    return dict(labels=labels, logits=logits[labels].tolist(), log_sum_exp=logits.logsumexp(0).item())


def golden_rows(name: str) -> list[Json]:
    return json.loads((HERE / name / "expected.json").read_text())[:CONVERSATIONS]


def write_rows(path: Path, rows: list[Json]) -> None:
    lines = ",\n".join(json.dumps(row, ensure_ascii=False) for row in rows)
    path.write_text(f"[\n{lines}\n]\n")


def make_tokenizer() -> None:
    source = HERE / "llama-eos-pad"
    for name in ("tokenizer_config.json", "chat_template.jinja"):
        shutil.copy(source / name, LANGUAGE_MODEL)

    # The tokenizer looks a whole word up before it merges, so new words need no merges.
    tokenizer = json.loads((source / "tokenizer.json").read_text())
    vocabulary = tokenizer["model"]["vocab"]
    for word in LABEL_WORDS:
        vocabulary.setdefault(word, len(vocabulary))
    (LANGUAGE_MODEL / "tokenizer.json").write_text(json.dumps(tokenizer, ensure_ascii=False, separators=(",", ":")) + "\n")


def make_weights(tokenizer: transformers.PreTrainedTokenizerBase) -> None:
    config = make_config(RECIPE, tokenizer)
    config.num_labels = 2  # the default, which is not saved
    torch.manual_seed(RECIPE.seed)
    model = AutoModelForCausalLM.from_config(config).requires_grad_(False)
    for name, weight in model.named_parameters():
        mean, deviation = weight_law(name, weight.shape[-1], RECIPE)
        weight.copy_(mean + deviation * torch.randn(weight.shape))

    # Column 0 of the hidden state is almost constant, and acts as a bias of the logits.
    model.model.embed_tokens.weight[:, 0] = 8.0
    model.model.norm.weight[0] = 1.0
    head = model.lm_head.weight
    head[:, 0] = 0.0
    for pair in LIKELY_PAIRS:
        first, second = tokenizer.convert_tokens_to_ids(list(pair))
        head[first] *= 0.6
        head[second] = -head[first]
        head[[first, second], 0] = 1.5

    model.to(torch.bfloat16).save_pretrained(LANGUAGE_MODEL)
    (LANGUAGE_MODEL / "generation_config.json").unlink()
    (LANGUAGE_MODEL / "model.safetensors").chmod(0o644)


def questions(model: Path | str, judged: list[list[Json]], wordings: list[tuple[str, list[str]]]) -> list[Json]:
    """Asks each question after each conversation, in a turn of the user."""
    tokenizer = AutoTokenizer.from_pretrained(model)
    loaded = load(model)
    rows = []
    for conversation in judged:
        for question, words in wordings:
            messages = [*conversation, dict(role="user", content=question)]
            ids = tokenizer.apply_chat_template(messages, add_generation_prompt=True, return_dict=False)
            rows.append(dict(input_ids=ids) | answer(loaded, ids, tokenizer.convert_tokens_to_ids(words)))
    return rows


def make_language_model() -> None:
    LANGUAGE_MODEL.mkdir(exist_ok=True)
    make_tokenizer()
    make_weights(AutoTokenizer.from_pretrained(LANGUAGE_MODEL))

    judged = [row["messages"] for row in golden_rows("llama-eos-pad")]
    wordings = [("Is it right?", ["Yes", "No"]), ("Which one?", ["A", "B", "1", "2", "3"])]
    write_rows(LANGUAGE_MODEL / "expected.json", questions(LANGUAGE_MODEL, judged, wordings))


def case_answers(base: str, fields: Json, has_head: bool) -> list[Json]:
    config = json.loads((HERE / base / "config.json").read_text()) | fields
    config = {name: value for name, value in config.items() if value is not None or name not in fields}
    weights = load_file(HERE / base / "model.safetensors")
    del weights["score.weight"]
    embedding = next(weight for name, weight in weights.items() if name.endswith("embed_tokens.weight"))
    if has_head:
        weights["lm_head.weight"] = embedding.flip(0)

    with tempfile.TemporaryDirectory() as folder:
        (Path(folder) / "config.json").write_text(json.dumps(config))
        save_file(weights, Path(folder) / "model.safetensors", metadata={"format": "pt"})
        model = load(folder, reads_images="text_config" in config)
        last = len(embedding) - 1
        return [answer(model, row["input_ids"], [last, 0, 100 + i, 400]) for i, row in enumerate(golden_rows(base))]


def make_cases() -> None:
    rows = [
        dict(name=name, base=base, fields=fields, has_head=has_head, answers=case_answers(base, fields, has_head))
        for name, (base, fields, has_head) in CASES.items()
    ]
    write_rows(HERE / "labels.json", rows)


def make_published() -> None:
    wordings = [
        ("Is your answer correct? Answer Yes or No.", ["Yes", "No"]),
        ("Rate your answer from 1 to 5. Reply with one digit.", ["1", "2", "3", "4", "5"]),
    ]
    write_rows(HERE / "published_labels.json", questions(MODEL, conversations(), wordings))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--published", action="store_true", help=f"compute the answers of {MODEL}")
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()

    if parser.parse_args().published:
        make_published()
    else:
        make_language_model()
        make_cases()


if __name__ == "__main__":
    main()
