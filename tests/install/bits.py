#!/usr/bin/env python3
"""Checks that a command computes the committed bits of every golden checkpoint on the CPU.

    tests/install/bits.py [EMULATOR ...] ASSAY

The Rust tests check the same for a development build. This is for builds with another linker or processor.
"""

import json
import struct
import subprocess
import sys
from pathlib import Path

GOLDEN = Path(__file__).resolve().parents[1] / "golden"
RANKS = (1, 2)


def computed_bits(command: list[str], checkpoint: str, ranks: int) -> list[str]:
    """Returns the scores of a checkpoint's conversations, each as the eight hexadecimal digits of an f32."""
    rows = json.loads((GOLDEN / checkpoint / "expected.json").read_text())
    lines = "".join(json.dumps({"input_ids": row["input_ids"]}) + "\n" for row in rows)

    flags = ["score", "--model", str(GOLDEN / checkpoint), "--tensor-parallel", str(ranks)]
    result = subprocess.run(command + flags, input=lines, capture_output=True, text=True)
    if result.returncode != 0:
        sys.exit(f"{checkpoint}: the command ended with status {result.returncode}\n{result.stdout}{result.stderr}")
    return [struct.pack(">f", json.loads(line)["scores"][0]).hex() for line in result.stdout.splitlines()]


def main(command: list[str]) -> int:
    """Compares all checkpoints, and returns the exit status."""
    passed = 0
    failed = 0
    for checkpoint, by_numerics in json.loads((GOLDEN / "bits.json").read_text()).items():
        # the last line has the newest kernels
        expected = [bits for numerics, bits in by_numerics.items() if numerics.startswith("cpu ")][-1].split()
        for ranks in RANKS:
            computed = computed_bits(command, checkpoint, ranks)
            if computed == expected:
                passed += 1
            else:
                failed += 1
                print(f"{checkpoint}, {ranks} ranks:\n  computed {' '.join(computed)}\n  expected {' '.join(expected)}")

    print(f"bits: {passed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]) if sys.argv[1:] else __doc__)
