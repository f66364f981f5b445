"""Compare the error of Assay in bf16 with the error of transformers in bf16, for `make bench`.

    PYTHONPATH=clients/python/src python3 bf16_error.py --assay target/dist/assay

The error of a few scores depends much on the random head. So this measures the last hidden states, which gives the mean
square error over all random heads. The reference is Assay in f32, and the unit is the standard deviation of its states.
"""

import argparse
import json
import random
import subprocess
import tempfile
from pathlib import Path

import torch

import hugging_face
from reuse import Conversation
from rollouts import Corpus

MODELS = ["SmolLM2-135M", "SmolLM2-360M"]
LENGTHS = list(range(200, 360, 10))
MAX_RATIO = 0.5


def states_in_assay(assay: str, folder: Path, dtype: str, conversations: list[Conversation]) -> torch.Tensor:
    rows = "".join(json.dumps({"input_ids": ids}) + "\n" for ids in conversations)
    command = [assay, "score", str(folder), "--output-kind=features", f"--dtype={dtype}", "--log=error"]
    lines = subprocess.check_output(command, input=rows, text=True).splitlines()
    return torch.tensor([json.loads(line)["features"][0] for line in lines])


def states_in_transformers(folder: Path, conversations: list[Conversation]) -> torch.Tensor:
    backbone = hugging_face.load(folder, "bfloat16", torch.get_num_threads()).base_model
    return torch.stack([backbone(torch.tensor([ids])).last_hidden_state[0, -1].float() for ids in conversations])


def compare(assay: str, model: str, folder: Path, conversations: list[Conversation]) -> None:
    exact = states_in_assay(assay, folder, "f32", conversations)
    spread = (exact - exact.mean(dim=0)).norm()
    ours = (states_in_assay(assay, folder, "bf16", conversations) - exact).norm() / spread
    theirs = (states_in_transformers(folder, conversations) - exact).norm() / spread

    print(f"{model} in bf16: Assay {ours:.3f}, transformers {theirs:.3f}, ratio {ours / theirs:.2f}", flush=True)
    assert ours <= MAX_RATIO * theirs, f"the ratio is above {MAX_RATIO}"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--assay", required=True)
    args = parser.parse_args()

    random.seed(1)
    conversations = [hugging_face.tokenize(rollout.rendered) for rollout in Corpus().batch(LENGTHS)]
    for model in MODELS:
        with tempfile.TemporaryDirectory() as folder:
            hugging_face.write_model(model, Path(folder))
            compare(args.assay, model, Path(folder), conversations)


if __name__ == "__main__":
    main()
