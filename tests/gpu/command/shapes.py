"""The models of run C: their configs without weights, and the lengths of conversations that they get."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Shape:
    config: dict[str, Any]
    tokenizer: str
    """The folder of its tokenizer, among the inputs of the trial."""
    long_lengths: range
    """Lengths past the sliding window, or past one step."""
    bench_lengths: list[int]


GEMMA_27B = dict(
    model_type="gemma2", hidden_size=4608, intermediate_size=36864, num_hidden_layers=46, num_attention_heads=32,
    num_key_value_heads=16, head_dim=128, query_pre_attn_scalar=144, sliding_window=4096, vocab_size=256000,
    pad_token_id=0,
)  # fmt: skip
LLAMA_8B = dict(
    model_type="llama", hidden_size=4096, intermediate_size=14336, num_hidden_layers=32, num_attention_heads=32,
    num_key_value_heads=8, head_dim=128, vocab_size=128256, max_position_embeddings=131072, rms_norm_eps=1e-5,
    pad_token_id=128004, bos_token_id=128000, eos_token_id=128009,
    rope_parameters=dict(
        rope_type="llama3", rope_theta=5e5, factor=8.0, low_freq_factor=1.0, high_freq_factor=4.0,
        original_max_position_embeddings=8192,
    ),
)  # fmt: skip
TINY_SIZES = dict(hidden_size=64, intermediate_size=128, num_hidden_layers=2, num_attention_heads=2, num_key_value_heads=2)

SHAPES = {
    "27b": Shape(GEMMA_27B, "gemma", range(6000, 4200, -14), [1024, 4096]),
    "8b": Shape(LLAMA_8B, "llama", range(10000, 8200, -14), [1024, 4096, 16384]),
    "tiny": Shape({**GEMMA_27B, **TINY_SIZES, "sliding_window": 128}, "gemma", range(400, 200, -14), [32]),
}
