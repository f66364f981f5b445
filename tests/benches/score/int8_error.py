"""Compare the error of Assay in int8 with that of transformers in bf16, and of emulated fp8, for `make bench`.

    PYTHONPATH=clients/python/src python3 int8_error.py --assay target/dist/assay

RL learns from the differences within a group. So this measures the last hidden states after subtracting the mean of
their group, which gives the mean square error of those differences over all random heads. The reference is Assay in f32.
"""

import argparse
import random
import tempfile
from functools import partial
from pathlib import Path
from typing import Any

import torch

import hugging_face
from bf16_error import states_in_assay
from reuse import Conversation
from rollouts import GROUP_SIZE, ONE_GROUP, Corpus

# The largest error, as a multiple of that of transformers. The 360M misses its goal of 1.3, and must not get worse.
MAX_RATIOS = {"SmolLM2-135M": 1.3, "SmolLM2-360M": 1.4, "SmolLM2-1.7B": 1.7}
# the tokens of the prompt, the lengths of a group's conversations, and the number of groups
WORKLOADS = {"short": (15, list(range(55, 95, 5)), 12), "long": (150, ONE_GROUP, 3)}
FP8_MAX = 448


def in_fp8(rows: torch.Tensor) -> torch.Tensor:
    """Round to e4m3, with a scale for each row."""
    scales = rows.abs().amax(-1, keepdim=True).clamp_min(1e-30) / FP8_MAX
    return (rows / scales).to(torch.float8_e4m3fn).float() * scales


def project(linear: Any, has_fp8: bool, x: torch.Tensor) -> torch.Tensor:
    """Add in f32 and round once, as a matmul in bf16 does. That is much faster than torch's own without bf16 hardware."""
    rows = in_fp8(x.float()) if has_fp8 else x.float()
    return torch.nn.functional.linear(rows, linear.weight).bfloat16()


def states_in_transformers(folder: Path, conversations: list[Conversation], has_fp8: bool) -> torch.Tensor:
    backbone = hugging_face.load(folder, "bfloat16", torch.get_num_threads()).base_model
    for module in backbone.modules():
        if isinstance(module, torch.nn.Linear):
            module.weight.data = in_fp8(module.weight.float()) if has_fp8 else module.weight.float()
            module.forward = partial(project, module, has_fp8)
    return torch.stack([backbone(torch.tensor([ids])).last_hidden_state[0, -1].float() for ids in conversations])


def size_within_groups(states: torch.Tensor) -> float:
    groups = states.unflatten(0, (-1, GROUP_SIZE))
    return float((groups - groups.mean(dim=1, keepdim=True)).norm())


def compare(assay: str, folder: Path, conversations: list[Conversation]) -> list[float]:
    """Return the errors of bf16, int8 and fp8."""
    exact = states_in_assay(assay, folder, "f32", conversations)
    results = [
        states_in_transformers(folder, conversations, has_fp8=False),
        states_in_assay(assay, folder, "int8", conversations),
        states_in_transformers(folder, conversations, has_fp8=True),
    ]
    return [size_within_groups(states - exact) / size_within_groups(exact) for states in results]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--assay", required=True)
    parser.add_argument("--models", nargs="+", choices=MAX_RATIOS, default=MAX_RATIOS)
    args = parser.parse_args()

    random.seed(1)
    workloads = {}
    for name, (prompt_tokens, lengths, groups) in WORKLOADS.items():
        corpus = Corpus(prompt_tokens)
        rollouts = [rollout for _ in range(groups) for rollout in corpus.batch(lengths)]
        workloads[name] = [hugging_face.tokenize(rollout.rendered) for rollout in rollouts]

    missed = []
    for model in args.models:
        with tempfile.TemporaryDirectory() as folder:
            hugging_face.write_model(model, Path(folder))
            for name, conversations in workloads.items():
                bf16, int8, fp8 = compare(args.assay, Path(folder), conversations)
                ratios = f"int8 {int8 / bf16:.2f} times that, emulated fp8 {fp8 / bf16:.2f}"
                print(f"{model}, {name}: transformers in bf16 {bf16:.3f}, {ratios}", flush=True)
                if int8 > MAX_RATIOS[model] * bf16:
                    missed.append(f"{model}, {name}")
    assert not missed, f"the error is too large: {missed}"


if __name__ == "__main__":
    main()
