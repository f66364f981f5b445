"""The comparisons of `make bench`, as lines of the file $BENCH_RESULTS, from which `scripts/docs.sh chart` draws."""

import json
import os
import statistics


def median_ratio(ours: list[float], theirs: list[float]) -> float:
    return statistics.median(our / their for our, their in zip(ours, theirs, strict=True))


def record(workload: str, dtype: str, peer: str, ours: list[float], theirs: list[float]) -> None:
    """Append a comparison. `ours` and `theirs` are the tokens per second in each round."""
    result = {
        "workload": workload,
        "dtype": dtype,
        "peer": peer,
        "assay_tokens_per_second": round(statistics.median(ours), 1),
        "peer_tokens_per_second": round(statistics.median(theirs), 1),
        "ratio": round(median_ratio(ours, theirs), 3),
    }
    if path := os.environ.get("BENCH_RESULTS"):
        with open(path, "a") as results:
            print(json.dumps(result), file=results)
