"""Checkpoints for vLLM's int8 (W8A8), in the format of compressed-tensors: a scale for each output and each token."""

import json
import shutil
from pathlib import Path

import torch
from safetensors.torch import load_file, save_file

INTEGERS = {"num_bits": 8, "type": "int", "symmetric": True}
SCHEME = {
    "targets": ["Linear"],
    "weights": INTEGERS | {"strategy": "channel", "dynamic": False},
    "input_activations": INTEGERS | {"strategy": "token", "dynamic": True},
}


def write_rounded(source: Path, folder: Path) -> None:
    """Round the projections to the nearest integers. Like Assay's int8, this needs no calibration data."""
    shutil.copytree(source, folder, ignore=shutil.ignore_patterns("*.safetensors*"))
    tensors = {}
    for file in source.glob("*.safetensors"):
        for name, weight in load_file(file).items():
            tensors[name] = weight
            if name.endswith("_proj.weight"):
                scale = weight.float().abs().amax(1, keepdim=True) / 127
                tensors |= {name: (weight / scale).round().to(torch.int8), f"{name}_scale": scale}
    save_file(tensors, folder / "model.safetensors")

    config = json.loads((folder / "config.json").read_text())
    config["quantization_config"] = {
        "quant_method": "compressed-tensors",
        "format": "int-quantized",
        "quantization_status": "compressed",
        "ignore": ["score", "lm_head"],
        "config_groups": {"all": SCHEME},
    }
    (folder / "config.json").write_text(json.dumps(config))
