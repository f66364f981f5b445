#!/usr/bin/env python3
"""Extract 300 real preference pairs from the sources of llamafactory, for `make fit-demo`.

    ./fit_demo.py FOLDER

FOLDER contains the sources as a .tar.gz. Writes the pairs to pairs.jsonl.
"""
import json
import sys
import tarfile
from pathlib import Path

ROLES = {"system": "system", "human": "user", "gpt": "assistant"}


def message(turn: dict[str, str]) -> dict[str, str]:
    return {"role": ROLES[turn["from"]], "content": turn["value"]}


def main() -> None:
    folder = Path(sys.argv[1])
    with tarfile.open(next(folder.glob("llamafactory-*.tar.gz"))) as sources:
        member = next(member for member in sources if member.name.endswith("data/dpo_en_demo.json"))
        file = sources.extractfile(member)
        assert file is not None, f"{member.name} is not a file"
        rows = json.load(file)
    with (folder / "pairs.jsonl").open("w") as pairs:
        for row in rows:
            pair = {side: [message(row[side])] for side in ("chosen", "rejected")}
            print(json.dumps({"prompt": [message(turn) for turn in row["conversations"]], **pair}), file=pairs)


main()
