"""Writes a Llama model with SmolLM2's tokenizer and a tied head for llama.cpp: to_gguf.py MODEL FILE."""

import json
import sys
from pathlib import Path
from typing import Any

import gguf
import transformers


def write_gguf(model: Any, tokenizer: Path, path: Path, matrix_type: str) -> None:
    config = model.config
    # "llama-embed" would need no head over the vocabulary, but has other scores
    writer = gguf.GGUFWriter(path, "llama")
    writer.add_context_length(config.max_position_embeddings)
    writer.add_block_count(config.num_hidden_layers)
    writer.add_embedding_length(config.hidden_size)
    writer.add_feed_forward_length(config.intermediate_size)
    writer.add_head_count(config.num_attention_heads)
    writer.add_head_count_kv(config.num_key_value_heads)
    writer.add_layer_norm_rms_eps(config.rms_norm_eps)
    writer.add_rope_freq_base(config.rope_parameters["rope_theta"])

    content = json.loads(tokenizer.read_text())
    bpe = content["model"]
    special = {token["id"] for token in content["added_tokens"]}
    types = [gguf.TokenType.CONTROL if id in special else gguf.TokenType.NORMAL for id in range(len(bpe["vocab"]))]
    writer.add_tokenizer_model("gpt2")
    writer.add_token_list(sorted(bpe["vocab"], key=bpe["vocab"].get))
    writer.add_token_merges([pair if isinstance(pair, str) else " ".join(pair) for pair in bpe["merges"]])
    writer.add_token_types(types)
    writer.add_tokenizer_pre("smollm")
    writer.add_eos_token_id(config.eos_token_id)

    names = gguf.get_tensor_name_map(gguf.MODEL_ARCH.LLAMA, config.num_hidden_layers)
    for name, tensor in model.model.state_dict(prefix="model.").items():
        values = tensor.numpy()
        if "q_proj" in name or "k_proj" in name:
            # llama.cpp rotates neighbours, and transformers the two halves of a head
            halves = values.reshape(-1, 2, config.head_dim // 2, config.hidden_size)
            values = halves.swapaxes(1, 2).reshape(values.shape)
        dtype = gguf.GGMLQuantizationType[matrix_type if values.ndim == 2 else "F32"]
        writer.add_tensor(names.get_name(name, [".weight"]), gguf.quantize(values, dtype), raw_dtype=dtype)

    writer.write_header_to_file()
    writer.write_kv_data_to_file()
    writer.write_tensors_to_file()
    writer.close()


if __name__ == "__main__":
    source, target = sys.argv[1:]
    loaded = transformers.AutoModelForCausalLM.from_pretrained(source, dtype="float32")
    write_gguf(loaded, Path(transformers.utils.cached_file(source, "tokenizer.json")), Path(target), "F32")
