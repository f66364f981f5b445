#!/usr/bin/env python3
"""Checks that a command computes the committed bits of every golden checkpoint on the CPU.

The Rust tests check the same for a development build. This is for builds with another linker or processor.
"""

import argparse
import json
import struct
import subprocess
import sys
from pathlib import Path

GOLDEN = Path(__file__).resolve().parents[1] / "golden"
# the dtype and the number of ranks of each run
RUNS = (("f32", 1), ("f32", 2), ("int16", 1), ("int16-full", 1), ("bf16", 1), ("int8", 1))


def computed_bits(
    args: argparse.Namespace, checkpoint: str, dtype: str, ranks: int, sequences: list[list[int]]
) -> list[str]:
    """Returns the scores of the sequences, each as the eight hexadecimal digits of an f32."""
    lines = "".join(json.dumps({"input_ids": ids}) + "\n" for ids in sequences)
    flags = ["score", "--model", str(GOLDEN / checkpoint), "--dtype", dtype, "--tensor-parallel", str(ranks)]
    result = subprocess.run([*args.command, *flags, "--log=info"], input=lines, capture_output=True, text=True)
    if result.returncode != 0:
        sys.exit(f"{checkpoint}: the command ended with status {result.returncode}\n{result.stdout}{result.stderr}")
    if args.instructions and dtype.startswith("int16") and f"int16 uses {args.instructions} " not in result.stderr:
        sys.exit(f"{checkpoint}: {dtype} does not use {args.instructions} instructions\n{result.stderr}")
    return [struct.pack(">f", json.loads(line)["scores"][0]).hex() for line in result.stdout.splitlines()]


def main(args: argparse.Namespace) -> int:
    """Compares all checkpoints, and returns the exit status."""
    passed = 0
    failed = 0
    for checkpoint, by_numerics in json.loads((GOLDEN / "bits.json").read_text()).items():
        sequences = [row["input_ids"] for row in json.loads((GOLDEN / checkpoint / "expected.json").read_text())]
        for dtype, ranks in RUNS:
            if args.dtype not in (None, dtype):
                continue
            # the last line has the newest kernels
            starts = (f"cpu {dtype} kernels=", f"cpu {dtype} tp={ranks} ")
            committed = [bits for line, bits in by_numerics.items() if line.startswith(starts)][-1].split()
            cases = sorted(zip(sequences, committed, strict=True), key=lambda case: len(case[0]))[: args.shortest]
            expected = [bits for _, bits in cases]

            computed = computed_bits(args, checkpoint, dtype, ranks, [ids for ids, _ in cases])
            if computed == expected:
                passed += 1
            else:
                failed += 1
                print(f"{checkpoint}, {dtype}, {ranks} ranks:")
                print(f"  computed {' '.join(computed)}\n  expected {' '.join(expected)}")

    print(f"bits: {passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--shortest", type=int, metavar="N", help="only the N shortest conversations of each checkpoint")
    parser.add_argument("--dtype", choices=dict(RUNS), help="only this one")
    parser.add_argument("--instructions", help="those that int16 must use, such as i8mm")
    parser.add_argument("command", nargs=argparse.PARSER, help="the path of assay, after an emulator if it needs one")
    sys.exit(main(parser.parse_args()))
