"""The weights of the tests: the demo model as `a`, and `b` and `c` with other heads, so that all their scores differ."""
import json
import shutil
from pathlib import Path

from commands import ASSAY, ROOT, run

Scores = dict[str, list[list[float]]]

ROWS = [{"prompt": f"Jane has {n} apples and buys 2. How many?", "responses": [f"{n + 2}", f"{n}"]} for n in range(1, 17)]
# the number of eighths of the head that are zero
ZEROED = {"a": 0, "b": 2, "c": 4}
HUB_MODEL = "lab/word-problems"


def write(folder: Path) -> None:
    """Writes a folder for each checkpoint, and `c` also as HUB_MODEL in the layout of the hub's cache."""
    for name, eighths in ZEROED.items():
        shutil.copytree(ROOT / "demo/word-problems", folder / name)
        file = folder / name / "model.safetensors"
        weights = bytearray(file.read_bytes())
        header = 8 + int.from_bytes(weights[:8], "little")
        start, end = json.loads(weights[8:header])["score.weight"]["data_offsets"]
        length = (end - start) * eighths // 8
        weights[header + start:header + start + length] = bytes(length)
        file.write_bytes(weights)

    known = {**ROWS[0], "expected": score_rows("--model", folder / "a")[0]}
    (folder / "a/known_answers.jsonl").write_text(json.dumps(known))

    repository = folder / f"models--{HUB_MODEL.replace('/', '--')}"
    commit = "c" * 40
    shutil.copytree(folder / "c", repository / "snapshots" / commit)
    (repository / "refs").mkdir()
    (repository / "refs/main").write_text(commit)


def score(folder: Path) -> Scores:
    """Returns the scores of ROWS for each checkpoint, computed without a cluster."""
    return {name: score_rows("--model", folder / name) for name in ZEROED}


def score_rows(*flags: object) -> list[list[float]]:
    """Returns the scores of ROWS by `assay score` with these flags."""
    rows = "".join(json.dumps(row) + "\n" for row in ROWS)
    return [json.loads(line)["scores"] for line in run(ASSAY, "score", *flags, stdin=rows).splitlines()]
