"""Checks the client on PYTHONPATH against a gateway: released_clients.py URL CASES. Prints a line for each problem.

released_clients.rs writes the cases.
"""

import asyncio
import json
import logging
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from assay_reward import Client, trl, verl

Json = dict[str, Any]

NO_SCORE = "MissingScoreError"
# not the number of any reward file, so that it can only come from the argument
OWN_FALLBACK = -7.0
MISSING: list[Any] = ["raise", "none", "lowest", OWN_FALLBACK]
NUMBERS = {"correct": 1}

loop = asyncio.new_event_loop()


def check(name: str, call: Callable[[], Any], expected: list[Any]) -> None:
    """Reports a call unless its result, or the name of its exception, is one of those expected."""
    try:
        outcome, message = call(), ""
    except Exception as error:
        outcome, message = type(error).__name__, f": {error}"
    if outcome not in expected:
        print(f"{name} gives {outcome}, and not one of {expected}{message}")


def result_of(returned: Any) -> Any:
    return loop.run_until_complete(returned) if asyncio.iscoroutine(returned) else returned


def expected_rewards(case: Json, reward: Json, missing: Any, lowest: list[Any]) -> list[Any]:
    if not case["has_fallback"]:
        return list(case["scores"])

    outcomes: dict[Any, list[Any]] = {"raise": [NO_SCORE], "none": [None], "lowest": lowest}
    fallbacks = outcomes.get(missing, [missing]) if reward["file_fallback"] is None else [reward["file_fallback"]]
    if not case["scores"] or (case["has_given_up"] and fallbacks != [NO_SCORE]):
        return fallbacks
    # the releases differ, so either reward is right, but an error is not
    return [*case["scores"], *(fallback for fallback in fallbacks if fallback != NO_SCORE)]


def client_score(client: Client, case: Json) -> float:
    [scored] = client.score_many([{"prompt": case["prompt"], "completion": case["response"], **NUMBERS}])
    return scored.results[0].score


def trl_reward(function: Callable[..., Any], batch: list[Json]) -> Any:
    """Returns the reward of the last rollout of a batch."""
    columns = {name: [number] * len(batch) for name, number in NUMBERS.items()}
    return result_of(function([case["prompt"] for case in batch], [case["response"] for case in batch], **columns))[-1]


def verl_reward(function: Callable[..., Any], case: Json, options: Json) -> Any:
    reward = result_of(function("test", case["response"], "", {"question": case["prompt"], **NUMBERS}, **options))
    return reward["score"] if isinstance(reward, dict) else reward


def check_client(url: str, reward: Json) -> None:
    with Client(url, **reward["options"]) as client:
        for case in reward["messages"]:
            is_fallback = case["has_given_up"] and reward["file_fallback"] is not None
            expected = [reward["file_fallback"]] if is_fallback else case["scores"] or [NO_SCORE]
            check(f"result.score {case['name']}", partial(client_score, client, case), expected)


def check_trl(url: str, reward: Json, missing: Any) -> None:
    # each batch begins with this rollout, so that "lowest" has a score to take
    [plain] = [case for case in reward["messages"] if case["name"].endswith(" plain/plain")]
    for kind in (trl.RewardFunction, trl.AsyncRewardFunction):
        function = kind(url, missing=missing, **reward["options"])
        for case in reward["messages"]:
            expected = expected_rewards(case, reward, missing, plain["scores"])
            check(f"{kind.__name__} {missing=} {case['name']}", partial(trl_reward, function, [plain, case]), expected)


def check_verl(url: str, reward: Json, missing: Any) -> None:
    options = {"url": url, "missing": missing, **reward["options"]}
    # verl's response is always a text, but its prompt may be messages
    cases = list(reward["texts"])
    for case in reward["messages"]:
        [first, *others] = case["response"]
        if not others and "tool_calls" not in first:
            cases.append({**case, "name": f"{case['name']} with messages", "response": first["content"]})

    for function in (verl.compute_score, verl.compute_score_sync):
        for case in cases:
            # verl takes no None, and passes each rollout alone
            expected = ["ValueError"] if missing == "none" else expected_rewards(case, reward, missing, [NO_SCORE])
            name = f"{function.__name__} {missing=} {case['name']}"
            check(name, partial(verl_reward, function, case, options), expected)


def main(url: str, cases: str) -> None:
    logging.disable(logging.WARNING)
    for reward in json.loads(Path(cases).read_bytes()):
        check_client(url, reward)
        # a reward file that sets `missing` permits only the default
        for missing in MISSING if reward["file_fallback"] is None else ["raise"]:
            check_trl(url, reward, missing)
            check_verl(url, reward, missing)


if __name__ == "__main__":
    main(*sys.argv[1:])
