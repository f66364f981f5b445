"""Write fixtures/, which tests/src/checkpoints/trained_by_others.rs replays, from the runs of all cases. This needs no torch.

A file is stored once, under the first path that has its content. manifest.json lists the copies.
Pickles, model cards and logs are not stored. They come back as empty files, because Assay still sees their names.
"""
import json
import shutil
from pathlib import Path
from typing import Any

import cases
from cases import Case

FIXTURES = Path(__file__).resolve().parent / "fixtures"
EMPTIED = ("*.pt", "*.pth", "*.bin", "README.md", "*_results.json", "trainer_log.jsonl", "trainer_state.json")


def describe(case: Case) -> dict[str, Any]:
    record = cases.read_predictions(case)
    trainer = cases.TRAINERS[case.trainer]
    conversations = [
        {"messages": row["messages"], "input_ids": row["input_ids"], "ids_only": cases.is_tokenized_apart(case, row["messages"])}
        for row in record["folders"][case.name]]
    return {
        "name": case.name,
        "trainer": trainer.title,
        "version": record["versions"][trainer.packages[0]],
        "packages": record["versions"],
        "architecture": cases.FAMILIES[case.family],
        "base": case.base,
        "is_lora": case.is_lora,
        "adds_tokens": case.adds_pad_token,
        "flags": case.flags,
        "refusal": case.refusal or None,
        "scores": {folder: [row["score"] for row in rows] for folder, rows in sorted(record["folders"].items())},
        "conversations": conversations,
    }


def store(paths: list[Path]) -> dict[str, str | None]:
    """Store the files. Return for each path the stored file with its content, or None if it is emptied."""
    stored: dict[bytes, str] = {}
    files: dict[str, str | None] = {}
    for path in paths:
        is_emptied = any(path.match(pattern) for pattern in EMPTIED)
        files[str(path)] = None if is_emptied else stored.setdefault(path.read_bytes(), str(path))

    for content, name in stored.items():
        (FIXTURES / name).parent.mkdir(parents=True, exist_ok=True)
        (FIXTURES / name).write_bytes(content)
    return files


def main() -> None:
    runs = [describe(case) for case in cases.CASES if not case.published_base]
    folders = sorted({run["base"] for run in runs}) + [folder for run in runs for folder in run["scores"]]
    paths = [path for folder in folders for path in sorted(Path(folder).iterdir()) if path.is_file()]

    shutil.rmtree(FIXTURES, ignore_errors=True)
    files = store([*paths, Path(cases.NOTHINK_TEMPLATE)])
    lines = ",\n".join(json.dumps(run, ensure_ascii=False) for run in runs)
    (FIXTURES / "manifest.json").write_text(f'{{"runs": [\n{lines}\n],\n"files": {json.dumps(files, indent=0)}}}\n', "utf-8")

    size = sum(path.stat().st_size for path in FIXTURES.rglob("*") if path.is_file())
    print(f"{len(runs)} runs, {size / 1e6:.1f} MB in {FIXTURES}")


if __name__ == "__main__":
    main()
