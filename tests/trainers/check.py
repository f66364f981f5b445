"""Compare `assay score` on each untouched folder with the predictions of its trainer. This needs no torch.

    check.py BINARY [PARTS OF NAMES OF CASES]

Each conversation is scored as messages, and as the trainer's token ids. If only the messages differ, the tokens are wrong.
If both differ, the weights or the read position are wrong.
"""
import dataclasses
import json
import subprocess
import sys

import cases
import cluster
from cases import Case, Row

TOLERANCE = 5e-5
REFUSED_STATUS = 2


@dataclasses.dataclass(frozen=True)
class Verdict:
    passed: bool
    messages_error: str = "-"
    ids_error: str = "-"
    note: str = ""


def run_score(command: list[str], rows: list[Row]) -> subprocess.CompletedProcess[str]:
    lines = [json.dumps({column: row[column]}) + "\n" for column in ("messages", "input_ids") for row in rows]
    return subprocess.run(command, input="".join(lines), capture_output=True, text=True)


def judge(case: Case, rows: list[Row], call: subprocess.CompletedProcess[str]) -> Verdict:
    error = call.stderr.strip().rpartition("\n")[2]
    if case.refusal:
        is_refused = call.returncode == REFUSED_STATUS and case.refusal in call.stderr
        return Verdict(is_refused, note="refused, as it must be" if is_refused else f"must be refused: {error}")
    if call.returncode != 0:
        return Verdict(False, note=error)

    scores = [json.loads(line)["scores"][0] for line in call.stdout.splitlines()]
    errors = [abs(score - row["score"]) for score, row in zip(scores, rows + rows, strict=True)]
    is_known = [cases.is_tokenized_apart(case, row["messages"]) for row in rows]
    messages_error = max(error for error, known in zip(errors, is_known) if not known)
    known_error = max((error for error, known in zip(errors, is_known) if known), default=0.0)
    ids_error = max(errors[len(rows):])

    notes = [" ".join(case.flags)] if case.flags else []
    if known_error >= TOLERANCE:
        notes.append(f"known difference of {known_error:.1e} for a response that starts with a line end")
    return Verdict(max(messages_error, ids_error) < TOLERANCE, f"{messages_error:.1e}", f"{ids_error:.1e}", "; ".join(notes))


def print_line(*cells: str) -> None:
    print("{:<58} {:>8} {:>9}  {:<7} {}".format(*cells).rstrip(), flush=True)


def check(label: str, case: Case, rows: list[Row], command: list[str]) -> bool:
    verdict = judge(case, rows, run_score(command, rows))
    print_line(label, verdict.messages_error, verdict.ids_error, "ok" if verdict.passed else "FAILED", verdict.note)
    return verdict.passed


def main(binary: str, words: list[str]) -> None:
    results = []
    print_line("largest difference from the trainer's score", "messages", "token ids", "", "")
    for case in cases.select(words):
        folders = cases.read_predictions(case)["folders"]
        if not folders:
            print_line(case.name, "-", "-", "SKIPPED", f"{case.base} could not be downloaded")

        for folder, rows in sorted(folders.items()):
            results.append(check(folder, case, rows, [binary, "score", "--model", folder, *case.flags]))
            if case.published_base:
                with cluster.serve(binary, folder) as endpoint:
                    label = f"{folder}, by a gateway and two shards"
                    results.append(check(label, case, rows, [binary, "score", "--endpoint", endpoint]))

    print(f"{sum(results)} of {len(results)} checks passed, with a tolerance of {TOLERANCE}")
    sys.exit(0 if all(results) else 1)


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2:])
