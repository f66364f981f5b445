"""The comparisons of `make bench`, as lines of the file $BENCH_RESULTS, from which `scripts/docs.sh chart` draws."""

import json
import math
import os
import statistics


def median_ratio(ours: list[float], theirs: list[float]) -> float:
    return statistics.median(our / their for our, their in zip(ours, theirs, strict=True))


def relative_error(scores: list[float], expected: list[float]) -> float:
    """Return the root mean square difference, in standard deviations of the expected scores."""
    return math.dist(scores, expected) / math.sqrt(len(expected)) / statistics.stdev(expected)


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
