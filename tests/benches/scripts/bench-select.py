"""Measures the processor time and the peak memory of `assay select`, for responses in random order.

    python3 tests/benches/scripts/bench-select.py ASSAY [RESPONSES [RESPONSES_IN_A_ROW]]

It fails if the responses take 1 GB, or more than twelve times as long as a tenth of them.
"""

import json
import os
import random
import subprocess
import sys
import tempfile
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

GROUP_ROWS = 8
MAX_BYTES = 10**9
MAX_TIME_RATIO = 12


def write_rows(path: Path, rows: int, row_size: int) -> None:
    """Writes rows with `row_size` responses. Of the rows of a prompt, that with the highest id has the best scores."""
    numbers = list(range(rows))
    random.Random(1).shuffle(numbers)
    with path.open("w") as file:
        for number in numbers:
            prompt, score = divmod(number, GROUP_ROWS)
            row = {
                "id": number,
                "prompt": f"What is {prompt} + 1?",
                "responses": [str(number + index) for index in range(row_size)],
                "scores": [score + index for index in range(row_size)],
                "tokens": [20] * row_size,
                "status": ["ok"] * row_size,
            }
            file.write(json.dumps(row) + "\n")


def measure(assay: str, folder: Path, prompts: int, row_size: int) -> float:
    """Selects the best responses, checks them, and returns the seconds of processor time."""
    scored = folder / "scored.jsonl"
    best = folder / "best.jsonl"
    # in another process, because the peak memory of this one would count for the command too
    with ProcessPoolExecutor(1) as pool:
        pool.submit(write_rows, scored, prompts * GROUP_ROWS, row_size).result()

    command = [assay, "select", "best", str(scored), "--unchecked", "--output", str(best)]
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, "the command has failed"

    seconds = usage.ru_utime + usage.ru_stime
    peak_bytes = usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024)
    print(f"{prompts * GROUP_ROWS * row_size:>12,} responses: {seconds:6.1f} s, {peak_bytes / 1e6:4.0f} MB", flush=True)

    with best.open() as file:
        ids = sorted(json.loads(line)["id"] for line in file)
    assert ids == list(range(GROUP_ROWS - 1, prompts * GROUP_ROWS, GROUP_ROWS)), "these are not the best responses"
    assert peak_bytes < MAX_BYTES, "too much memory"
    return seconds


def main(assay: str, responses: str = "10000000", row_size: str = "1") -> None:
    prompts = int(responses) // int(row_size) // GROUP_ROWS
    with tempfile.TemporaryDirectory() as folder:
        tenth = measure(assay, Path(folder), prompts // 10, int(row_size))
        whole = measure(assay, Path(folder), prompts, int(row_size))

    print(f"ten times the responses take {whole / tenth:.1f} times as long")
    assert whole <= MAX_TIME_RATIO * tenth, "too slow"


if __name__ == "__main__":
    main(*sys.argv[1:])
