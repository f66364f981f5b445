"""Print the scores of a group by transformers in f32, with the weights of one layer in memory at a time.

    reference.py CHECKPOINT ROW.jsonl
"""

import json
import sys
from functools import partial
from pathlib import Path
from typing import Any

import torch
import transformers
from safetensors import safe_open


def fill(folder: Path, prefix: str, module: Any, _inputs: object = None) -> None:
    """Copy the stored weights into a module. An embedding may have fewer rows than the stored one."""
    files = json.loads((folder / "model.safetensors.index.json").read_text())["weight_map"]
    for name, parameter in module.named_parameters(prefix):
        with safe_open(folder / files[name], "pt") as file:
            parameter.copy_(file.get_tensor(name)[: len(parameter)])


def build_model(folder: Path, vocab_size: int) -> Any:
    """Return a model whose layers share their memory. Each fills it before it computes."""
    config = transformers.AutoConfig.from_pretrained(folder, vocab_size=vocab_size, attn_implementation="eager")
    config.dtype = torch.float32
    with torch.device("meta"):
        layers = transformers.Gemma2Model(config).layers
    shared = layers[0].to_empty(device="cpu").state_dict()
    for index, layer in enumerate(layers):
        layer.load_state_dict(shared, assign=True)
        layer.register_forward_pre_hook(partial(fill, folder, f"model.layers.{index}"))

    # the other modules compute buffers when they are created, so they cannot start on the meta device
    config.num_hidden_layers = 0
    model = transformers.Gemma2ForSequenceClassification(config)
    fill(folder, "", model)
    model.config.num_hidden_layers = len(layers)
    model.model.layers = layers
    assert all(parameter.dtype == torch.float32 for parameter in model.parameters())
    return model.eval()


def main(folder: Path, row_file: Path) -> None:
    row = json.loads(row_file.read_text())
    conversations = [[*row["prompt"], {"role": "assistant", "content": text}] for text in row["responses"]]
    tokenizer = transformers.AutoTokenizer.from_pretrained(folder, padding_side="right")
    inputs = tokenizer.apply_chat_template(conversations, padding=True, return_dict=True, return_tensors="pt")

    with torch.no_grad():
        logits = build_model(folder, len(tokenizer))(**inputs, use_cache=False).logits
    print(json.dumps(logits[:, 0].tolist()))


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
