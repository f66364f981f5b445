#!/usr/bin/env python3
"""Measures the time from an empty cache to the first result of a language model on the CPU, beside transformers.

Each program downloads the model into a temporary folder, and prints the last hidden state of one conversation: a score
without its last dot product. Both compute in float32. The order of the programs is reversed in each further round.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import time
from importlib.metadata import version

ROW = {"messages": [{"role": "user", "content": "What is 2 + 2?"}, {"role": "assistant", "content": "4"}]}
TRANSFORMERS = """
import json, sys, torch, transformers

tokenizer = transformers.AutoTokenizer.from_pretrained(sys.argv[1])
model = transformers.AutoModel.from_pretrained(sys.argv[1], dtype=torch.float32)
inputs = tokenizer.apply_chat_template(json.load(sys.stdin)["messages"], return_dict=True, return_tensors="pt")
with torch.inference_mode():
    print(json.dumps({"features": model(**inputs).last_hidden_state[:, -1].tolist()}), flush=True)
"""


def measure(name: str, command: list[str]) -> None:
    with tempfile.TemporaryDirectory() as cache, tempfile.TemporaryFile("w+") as row:
        print(json.dumps(ROW), file=row)
        row.seek(0)
        variables = os.environ | {"HF_HUB_CACHE": cache, "XDG_CACHE_HOME": cache, "HF_HUB_DISABLE_PROGRESS_BARS": "1"}

        start = time.monotonic()
        with subprocess.Popen(command, env=variables, stdin=row, stdout=subprocess.PIPE) as program:
            line = program.stdout.readline() if program.stdout else b""
            seconds = time.monotonic() - start

    if program.returncode != 0:
        sys.exit(f"{name} has failed")
    print(f"{seconds:6.1f} s  first feature {json.loads(line)['features'][0][0]:.4f}  {name}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", help="paths of builds of assay")
    parser.add_argument("--model", default="HuggingFaceTB/SmolLM2-1.7B-Instruct")
    parser.add_argument("--rounds", type=int, default=2)
    args = parser.parse_args()

    flags = ["score", "--model", args.model, "--output-kind", "features", "--dtype", "f32"]
    programs = [(binary, [binary, *flags]) for binary in args.binaries]
    programs.append((f"transformers {version('transformers')}", [sys.executable, "-c", TRANSFORMERS, args.model]))
    for _ in range(args.rounds):
        for name, command in programs:
            measure(name, command)
        programs.reverse()


if __name__ == "__main__":
    main()
