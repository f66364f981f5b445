"""The tokenizer of all benchmark models, and the configs of those with random weights."""

from collections.abc import Mapping

TOKENIZER = "HuggingFaceTB/SmolLM2-135M-Instruct"
# no text has this token
PAD = 0
# the layers of tests/src/random_model.rs
SHAPE = {
    "hidden_size": 1024,
    "num_hidden_layers": 8,
    "num_attention_heads": 8,
    "num_key_value_heads": 4,
    "head_dim": 128,
    "intermediate_size": 4096,
}
SMALL_SHAPE = SHAPE | {
    "hidden_size": 512,
    "num_attention_heads": 4,
    "num_key_value_heads": 2,
    "intermediate_size": 2048,
    "max_position_embeddings": 8192,
}
GEMMA_27B_SHAPE = {
    "hidden_size": 4608,
    "num_hidden_layers": 2,
    "num_attention_heads": 32,
    "num_key_value_heads": 16,
    "head_dim": 128,
    "intermediate_size": 36864,
    "query_pre_attn_scalar": 144,
    "attn_logit_softcapping": 50.0,
    "dtype": "bfloat16",
}
LLAMA_8B_SHAPE = {
    "hidden_size": 4096,
    "num_hidden_layers": 6,
    "num_attention_heads": 32,
    "num_key_value_heads": 8,
    "head_dim": 128,
    "intermediate_size": 14336,
    "dtype": "bfloat16",
}
# Skywork-Reward-V2-Qwen3-0.6B
QWEN3_SHAPE = {
    "hidden_size": 1024,
    "num_hidden_layers": 28,
    "num_attention_heads": 16,
    "num_key_value_heads": 8,
    "head_dim": 128,
    "intermediate_size": 3072,
    "dtype": "bfloat16",
}
# a few layers stand for a model that does not fit the memory
SHORTENED_MODELS = {
    "layers of the 8B": ("llama", LLAMA_8B_SHAPE),
    "layers of the 27B": ("gemma2", GEMMA_27B_SHAPE),
}
RANDOM_MODELS: dict[str, tuple[str, Mapping[str, object]]] = {
    **SHORTENED_MODELS,
    "small Llama": ("llama", SMALL_SHAPE),
    "tiny Llama": ("llama", SMALL_SHAPE | {"hidden_size": 64, "num_hidden_layers": 1}),
    "Llama": ("llama", SHAPE),
    "Qwen3-0.6B": ("qwen3", QWEN3_SHAPE),
    "Gemma-2": ("gemma2", SHAPE),
    "Qwen3.5": (
        "qwen3_5_text",
        SHAPE | {"num_key_value_heads": 2, "head_dim": 256, "intermediate_size": 3584, "linear_num_value_heads": 16},
    ),
}
