"""Best of n: keep the best response to each prompt of a file.

    python best_of_n.py responses.jsonl best.jsonl

An input line is `{"prompt": "..." or [messages], "responses": ["...", ...]}`. An output line is
`{"prompt": ..., "response": "...", "score": 1.25}`. ASSAY_URL is the address of the gateway.
"""

import json
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from assay_reward import Client


def best(source: Path) -> Iterator[dict[str, Any]]:
    """Yield the best response to each prompt. Ignores those without a real score; a prompt without any is an error."""
    with Client() as client, source.open(encoding="utf-8") as lines:
        for scored in client.score_many(map(json.loads, lines)):
            both = zip(scored.results, scored.row["responses"], strict=True)
            # a response without an answer has the fallback reward as its score
            rated = [(result.score, response) for result, response in both if result.ok and result.substitute is None]
            if not rated:
                sys.exit(f"{source}:{scored.index + 1}: {scored.results[0].problem or 'no response has an answer'}")
            score, response = max(rated)
            yield {"prompt": scored.row["prompt"], "response": response, "score": score}


if __name__ == "__main__":
    with Path(sys.argv[2]).open("w", encoding="utf-8") as output:
        output.writelines(json.dumps(row, ensure_ascii=False) + "\n" for row in best(Path(sys.argv[1])))
