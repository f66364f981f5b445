"""Uses the real vLLM as labs do: in bf16, busy and shared. `make test-engines` starts it with spread_model.py's model.

vLLM scores each conversation of a pool once while it is idle, and once while it is busy. A proxy repeats those answers
for the random files of known answers, which would otherwise take an hour on a CPU.
"""

import json
import random
import re
import statistics
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import transformers
import vllm_guide as guide
from engine_faults import fetch
from safetensors.torch import load_file, save_file
from vllm_guide import MODEL, SCORE, VLLM, run, serve, text

POOL = [json.loads(line) for line in (MODEL / "pool.jsonl").read_text().splitlines()]
TOKENIZER = transformers.AutoTokenizer.from_pretrained(MODEL)
FILES = 100
MIN_ACCEPTED = 97
MAX_WARNED = 10
WRONG_FILES = 10
LOAD_SECONDS = 300


def write(name: str, rows: list[Any]) -> None:
    Path(name).write_text("".join(json.dumps(row) + "\n" for row in rows))


def tokenize(conversations: list[Any]) -> Any:
    return TOKENIZER.apply_chat_template(conversations, return_dict=True)["input_ids"]


def classify(ids: list[Any], salt: str = "alone") -> Any:
    return fetch(f"{VLLM}/classify", {"model": str(MODEL), "input": ids, "use_activation": False, "cache_salt": salt})


def check_guide() -> None:
    write("rows.jsonl", [{"messages": row["messages"]} for row in POOL[:8]])
    run(guide.ANSWERS_BY_ASSAY)
    run(SCORE)
    with guide.serve_replicas("bf16"):
        print("the guide's lines pass, and a replica in bf16 agrees with vLLM", flush=True)


def new_groups(count: int) -> list[Any]:
    return [{"prompt": text(128), "responses": [text(64) for _ in range(8)]} for _ in range(count)]


def time_gateway(url: str) -> float:
    start = time.perf_counter()
    answer = fetch(f"{url}/assay/v1/score?timeout=900", {"items": new_groups(4)})
    assert all(result["status"] == "ok" for item in answer["items"] for result in item["results"]), answer
    return time.perf_counter() - start


def computed_tokens() -> float:
    metrics = run(f"curl --silent --noproxy '*' {VLLM}/metrics")
    counts = dict(re.findall(r"^vllm:prefix_cache_(queries|hits)_total\S* (\S+)", metrics, re.MULTILINE))
    return float(counts["queries"]) - float(counts["hits"])


def check_salt(url: str) -> None:
    prompt = text(500)
    for tenant, is_cached in [("a", False), ("a", True), ("b", False)]:
        write("long.jsonl", [{"prompt": prompt, "response": text(8)}])
        before = computed_tokens()
        run(f"assay score --endpoint {url} --tenant {tenant} --input long.jsonl")
        assert (computed_tokens() - before < 500) == is_cached, tenant
    print("a tenant reuses its own prefix, and not that of another", flush=True)


def check_load(url: str) -> None:
    end = time.monotonic() + LOAD_SECONDS

    def train() -> None:
        while time.monotonic() < end:
            time_gateway(url)

    with ThreadPoolExecutor() as pool:
        for trainer in [pool.submit(train) for _ in range(2)]:
            trainer.result()
    # the warning of a failed check would stay
    [engine] = fetch(f"{url}/api/status")["replicas"]
    assert engine["state"] == "ready" and not engine["reason"], engine
    print(f"no outage in {LOAD_SECONDS} s of load; the status has the error {engine['known_answer_error']:.2f}", flush=True)


def accepting_runs(score: str, pool: list[Any], files: int) -> list[str]:
    """Tries random files of known answers, and returns the log of each run that accepts the engine."""
    random.seed(1)
    write("rows.jsonl", [{"messages": POOL[0]["messages"]}])
    logs = []
    for _ in range(files):
        write("known_answers.jsonl", random.sample(pool, 8))
        Path("scored.jsonl").unlink(missing_ok=True)
        done = subprocess.run(["bash", "-ec", score], capture_output=True, text=True, check=False)
        # the memory of a missing head can hold NaN
        assert done.returncode == 0 or re.search("misses the known answers|nan|NaN|null", done.stderr), done.stderr
        if done.returncode == 0:
            logs.append(done.stderr)
    return logs


def check_honest(state: str, callers: int) -> None:
    all_ids = tokenize([row["messages"] for row in POOL])
    with ThreadPoolExecutor(callers) as pool:
        answers = list(pool.map(lambda ids: classify(ids, state), all_ids))
    differences = [answer["data"][0]["probs"][0] - row["expected"] for answer, row in zip(answers, POOL, strict=True)]
    error = statistics.fmean(difference**2 for difference in differences) ** 0.5
    deviation = statistics.stdev(row["expected"] for row in POOL)

    with guide.proxy(lambda body: answers[all_ids.index(body["input"])]) as score:
        logs = accepting_runs(score, POOL, FILES)
    accepted = len(logs)
    warned = sum("differs from the known answers" in log for log in logs)
    print(f"{state}: error {error:.2f}, deviation {deviation:.1f}, {accepted} of {FILES} files accept vLLM", flush=True)
    print(f"{state}: {warned} of them warn", flush=True)
    assert accepted >= MIN_ACCEPTED and warned <= MAX_WARNED and max(map(abs, differences)) > 0.5


def check_wrong_engines() -> None:
    assert not accepting_runs(SCORE, [row | {"expected": 2 * row["expected"]} for row in POOL], WRONG_FILES)
    assert not accepting_runs(SCORE, [row | {"expected": row["other"]} for row in POOL], WRONG_FILES)
    with guide.proxy(guide.with_sigmoid) as score:
        assert not accepting_runs(score, POOL, WRONG_FILES)

    path = MODEL / "model.safetensors"
    save_file({name: tensor.clone() for name, tensor in load_file(path).items() if name != "score.weight"}, path)
    guide.restart_vllm()
    assert not accepting_runs(SCORE, POOL, WRONG_FILES)
    print(f"{WRONG_FILES} files each refuse halved scores, another head, a sigmoid and a missing head")


def main() -> None:
    with guide.in_new_folder():
        check_guide()
        with serve("--reward", "vllm.toml") as url:
            check_salt(url)
            check_load(url)
        check_honest("idle", 1)
        check_honest("busy", 16)
        check_wrong_engines()


if __name__ == "__main__":
    main()
