"""Make tiny language models with random weights, for the trainers to start from.

Their tokenizers are our own. The special tokens, EOS, padding and ends of turns are those of the published instruct
models, and so are the classes and the dtype.
"""
import json
import random
import sys
from pathlib import Path
from typing import Any

import torch
import transformers
from cases import FAMILIES
from transformers import AutoModelForCausalLM, AutoModelForImageTextToText, PreTrainedTokenizerFast

sys.path.append(str(Path(__file__).resolve().parent.parent / "golden"))
import make as golden  # noqa: E402

# Unlike that of Llama-3.1, the template of Llama-3 adds no system turn.
LLAMA3_TEMPLATE = """\
{{ bos_token }}{% for message in messages %}\
{{ '<|start_header_id|>' + message['role'] + '<|end_header_id|>\\n\\n' + message['content'] | trim + '<|eot_id|>' }}\
{% endfor %}\
{% if add_generation_prompt %}{{ '<|start_header_id|>assistant<|end_header_id|>\\n\\n' }}{% endif %}"""
LLAMA_TOKENS = ["<|begin_of_text|>", "<|end_of_text|>", "<|start_header_id|>", "<|end_header_id|>", "<|eom_id|>", "<|eot_id|>"]
TOKENIZER_CLASSES = {
    "llama": "PreTrainedTokenizerFast", "qwen3": "Qwen2Tokenizer", "qwen3_5": "Qwen2Tokenizer",
    "gemma2": "GemmaTokenizer", "gemma3": "GemmaTokenizer",
}


def recipe_of(family: str) -> golden.Recipe:
    arch = "llama" if family.startswith("llama") else family
    return golden.Recipe(
        arch, seed=1, hidden=16, layers=2, heads=4, kv_heads=2, head_dim=8, intermediate=32, vocab=400,
        newline_tokens=arch.startswith("gemma"), images=arch == "qwen3_5")


def make_tokenizer(family: str, recipe: golden.Recipe) -> PreTrainedTokenizerFast:
    rng = random.Random(recipe.seed)
    if recipe.arch != "llama":
        tokenizer = golden.make_tokenizer(rng, recipe)
        if recipe.arch.startswith("gemma"):
            tokenizer.add_tokens(["<mask>"], special_tokens=True)  # GemmaTokenizer would add it beyond the embeddings
        return tokenizer

    pipeline = golden.byte_level(rng, recipe, LLAMA_TOKENS, "{1,3}")
    golden.prepend(pipeline, "<|begin_of_text|>")
    template = LLAMA3_TEMPLATE if family == "llama3" else golden.LLAMA_TEMPLATE
    return PreTrainedTokenizerFast(
        tokenizer_object=pipeline, chat_template=template, bos_token="<|begin_of_text|>", eos_token="<|eot_id|>")


def make_config(recipe: golden.Recipe, tokenizer: PreTrainedTokenizerFast) -> Any:
    config = golden.make_config(recipe, tokenizer)
    config.num_labels = 2  # the default, which config.json does not mention
    text = config.get_text_config()
    if not recipe.arch.startswith("gemma"):
        text.pad_token_id = None  # Qwen names its pad token only in the tokenizer

    if recipe.arch == "qwen3_5":
        text.head_dim = 32
        text.rope_parameters["mrope_section"] = [2, 1, 1]
        text.linear_num_key_heads = 2
        text.linear_num_value_heads = 4
        text.linear_key_head_dim = 8
        text.linear_value_head_dim = 8
    if recipe.arch == "gemma3":
        text.layer_types = ["sliding_attention", "full_attention"]
        vision = dict(
            hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=2, image_size=8, patch_size=4,
            vision_use_head=False)
        return transformers.Gemma3Config(text_config=text, vision_config=vision, mm_tokens_per_image=4)
    return config


def make_base(family: str) -> None:
    recipe = recipe_of(family)
    tokenizer = make_tokenizer(family, recipe)
    config = make_config(recipe, tokenizer)
    has_vision_tower = hasattr(config, "vision_config")

    torch.manual_seed(recipe.seed)
    model = (AutoModelForImageTextToText if has_vision_tower else AutoModelForCausalLM).from_config(config)
    with torch.no_grad():
        for name, weight in model.named_parameters():
            mean, deviation = golden.weight_law(name, weight.shape[-1], recipe)
            weight.copy_(mean + deviation * torch.randn(weight.shape))

    folder = Path(f"base-{family}")
    model.to(torch.bfloat16).save_pretrained(folder)
    tokenizer.save_pretrained(folder)
    if not has_vision_tower:
        golden.to_layout_4(folder)

    path = folder / "tokenizer_config.json"
    settings = json.loads(path.read_text()) | {"tokenizer_class": TOKENIZER_CLASSES[recipe.arch]}
    settings.pop("backend", None)
    if recipe.arch.startswith("gemma"):
        settings |= {"add_bos_token": True, "additional_special_tokens": ["<start_of_turn>", "<end_of_turn>"]}
    if recipe.arch.startswith("qwen"):
        settings |= {"bos_token": None, "unk_token": None, "additional_special_tokens": ["<|im_start|>", "<|im_end|>"]}
    path.write_text(json.dumps(settings, indent=2) + "\n")


if __name__ == "__main__":
    for name in FAMILIES:
        make_base(name)
