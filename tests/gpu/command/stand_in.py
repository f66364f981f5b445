#!/usr/bin/env python3
"""Measure a stand-in for vLLM in bf16: packed steps, fused projections, torch.compile and torch's fastest attention.

    stand_in.py SHAPE --device cuda:0 --seconds N

It should be faster than vLLM, because it has no scheduler, cache, soft cap, window or embedding.
It computes eight layers with their own random weights, and prints the tokens per second of the whole model.
"""

import argparse
import statistics
import time
from collections.abc import Callable
from functools import partial
from typing import Any

import torch
from processes import report
from shapes import SHAPES
from torch.nn import functional
from torch.nn.attention import SDPBackend, sdpa_kernel

STEP_TOKENS = 8192
LAYERS = 8


def norm(x: Any, weight: Any) -> Any:
    x = x.float()
    return (x * torch.rsqrt(x.square().mean(-1, keepdim=True) + 1e-6) * weight).bfloat16()


def rotate(x: Any, cos: Any, sin: Any) -> Any:
    low, high = x.float().chunk(2, -1)
    return torch.cat([low * cos - high * sin, high * cos + low * sin], -1).bfloat16()


class StandIn:
    """Random layers and inputs."""

    def __init__(self, config: dict[str, Any]) -> None:
        hidden = config["hidden_size"]
        inner = config["intermediate_size"]
        self.is_gemma = config["model_type"] == "gemma2"
        self.head_dim = config["head_dim"]
        self.heads = [config["num_attention_heads"], config["num_key_value_heads"], config["num_key_value_heads"]]

        queries = self.heads[0] * self.head_dim
        shapes = [(sum(self.heads) * self.head_dim, hidden), (hidden, queries), (2 * inner, hidden), (hidden, inner)]
        self.layers = [[(torch.randn(shape) * 0.02).bfloat16() for shape in shapes] for _ in range(LAYERS)]
        self.gain = torch.ones(hidden)
        angles = torch.rand(STEP_TOKENS, 1, self.head_dim // 2) * 6
        self.rope = (angles.cos(), angles.sin())
        self.context = torch.randn(STEP_TOKENS, queries).bfloat16()
        self.embeddings = torch.randn(STEP_TOKENS, hidden).bfloat16()
        self.compiled = torch.compile(self.between_attentions, dynamic=False)

    def between_attentions(self, residual: Any, weights: list[Any]) -> tuple[Any, list[Any]]:
        """Computes from the output of one attention to the inputs of the next."""
        qkv, output, gate_up, down = weights
        branch = functional.linear(self.context, output)
        residual = residual + (norm(branch, self.gain) if self.is_gemma else branch)

        gate, up = functional.linear(norm(residual, self.gain), gate_up).chunk(2, -1)
        activated = functional.gelu(gate, approximate="tanh") if self.is_gemma else functional.silu(gate)
        branch = functional.linear(activated * up, down)
        residual = residual + (norm(branch, self.gain) if self.is_gemma else branch)

        heads = functional.linear(norm(residual, self.gain), qkv).view(STEP_TOKENS, -1, self.head_dim)
        queries, keys, values = heads.split(self.heads, 1)
        return residual, [rotate(queries, *self.rope), rotate(keys, *self.rope), values]

    def forward(self, length: int, long_inputs: list[Any]) -> None:
        """Computes one step, or all steps of a longer conversation, whose attention reads `long_inputs` at once."""
        residual = self.embeddings
        for weights in self.layers:
            for _ in range(max(1, length // STEP_TOKENS)):
                residual, step_inputs = self.compiled(residual, weights)
            inputs = long_inputs if length > STEP_TOKENS else step_inputs
            by_conversation = [x.unflatten(0, (-1, length)).transpose(1, 2) for x in inputs]
            functional.scaled_dot_product_attention(*by_conversation, is_causal=True, enable_gqa=True)
        residual[0, 0].item()  # waits for the device


def sustained_seconds(call: Callable[[], None], seconds: float) -> float:
    """Returns the median time of a call in the second half of the measurement, when the clock has settled."""
    call()
    times: list[float] = []
    while not times or sum(times) < seconds:
        start = time.monotonic()
        call()
        times.append(time.monotonic() - start)
    return statistics.median(times[len(times) // 2 :])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("shape", choices=SHAPES)
    parser.add_argument("--device", required=True)
    parser.add_argument("--seconds", type=float, required=True, help="duration of the measurement of each length")
    args = parser.parse_args()
    shape = SHAPES[args.shape]

    attention = sdpa_kernel([SDPBackend.CUDNN_ATTENTION, SDPBackend.FLASH_ATTENTION], set_priority=True)
    with torch.device(args.device):
        model = StandIn(shape.config)
    with torch.inference_mode(), attention:
        for length in shape.bench_lengths:
            long_inputs = [torch.randn(length, n, model.head_dim, device=args.device).bfloat16() for n in model.heads]
            seconds = sustained_seconds(partial(model.forward, length, long_inputs), args.seconds)
            whole_seconds = seconds * shape.config["num_hidden_layers"] / LAYERS
            report(name=f"{length} tokens", tokens_per_second=max(length, STEP_TOKENS) / whole_seconds)


if __name__ == "__main__":
    main()
