"""Judges the findings of runs C and D, and formats its measurements. ../report.py puts both into its table."""

import statistics
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

Json = dict[str, Any]

MODELS = ("27b", "8b", "27b-int8", "8b-int8")
GROUP_SIZE = 8
F32_ERROR = 5e-5
# the largest error in int8, as a multiple of that of transformers in bf16
INT8_ERROR = 3
STAND_IN_SHARE = 0.95
START_SECONDS = 15
SLEEP_AND_WAKE_SECONDS = 3
SAME_BITS = {"up": ["in groups", "after a cached prefix", "after wake"], "cluster": ["after a kill"]}
# equal bits prove nothing if this number is 0
EVIDENCE = {"after a cached prefix": "reused_tokens", "after a kill": "open_calls"}


@dataclass
class Promise:
    part: str
    name: str
    holds: bool | None
    """None without results."""
    found: str
    is_speed: bool = False


class Findings:
    """The lines that the parts have printed."""

    def __init__(self, parts: Json) -> None:
        self.parts = parts

    def having(self, part: str, key: str) -> list[Json]:
        return [line for line in self.parts.get(part, {}).get("lines", []) if key in line]

    def named(self, part: str, name: str) -> Json:
        return next((line for line in self.having(part, "name") if line["name"] == name), {})

    def expected(self, part: str) -> list[Json]:
        return [row for line in self.having(part, "expected") for row in line["expected"]]


def all_hold(checks: list[bool]) -> bool | None:
    return all(checks) if checks else None


def rms(differences: list[float]) -> float:
    return float(statistics.fmean(difference**2 for difference in differences) ** 0.5)


# === promises ===


def promises(findings: Findings) -> Iterator[Promise]:
    yield no_refusals(findings)
    yield two_ranks(findings)
    for model in MODELS:
        yield errors(findings, model)
        for kind in SAME_BITS:
            yield same_bits(findings, model, kind)
    yield speed(findings)
    yield times(findings)


def no_refusals(findings: Findings) -> Promise:
    lines = findings.having("checkpoints", "checkpoint")
    refused = [f"{line['checkpoint']}: {line['problem']}" for line in lines if line["problem"] or not line["scores"]]
    name = "the command scores with every small checkpoint, adapter and judge"
    return Promise("checkpoints", name, not refused if lines else None, "; ".join(refused) or f"{len(lines)} models")


def two_ranks(findings: Findings) -> Promise:
    name = f"two processes as ranks: golden scores within {F32_ERROR}, and the same bits after each is killed"
    rounds = [line["scores"] for line in findings.having("ranks", "scores")]
    if not rounds:
        return Promise("ranks", name, None, "")

    pairs = zip(rounds[0], findings.expected("ranks"), strict=True)
    worst = max(abs(score - row["score"]) / max(1, abs(row["score"])) for score, row in pairs)
    changed = sum(scores != rounds[0] for scores in rounds)
    ends = [f"{line['seconds']:.1f} s" for line in findings.having("ranks", "killed")]
    found = f"{worst:.1e}; {changed} of {len(rounds)} rounds differ; the epochs ended after {', '.join(ends)}"
    return Promise("ranks", name, worst <= F32_ERROR and not changed and have_stopped(findings, "ranks"), found)


def have_stopped(findings: Findings, part: str) -> bool:
    """Returns true if all processes of Assay have ended properly when they were told to."""
    return all(line["status"] == 0 for line in findings.having(part, "stopped") if line["stopped"] != "etcd")


def errors(findings: Findings, model: str) -> Promise:
    part = f"{model}-up"
    factor = INT8_ERROR if model.endswith("int8") else 1
    limit = f"{factor} times transformers'" if factor > 1 else "transformers'"
    name = f"{model}: transformers' tokens, and an error against f32 no larger than {limit} in bf16"
    alone = findings.named(part, "alone")
    if not alone:
        return Promise(part, name, None, "")

    expected = findings.expected(part)
    checks = [alone["tokens"] == [row["tokens"] for row in expected]]
    told = [] if checks[0] else ["OTHER tokens"]
    for is_long in (False, True):
        some = [(score, row) for score, row in zip(alone["scores"], expected, strict=True) if row["is_long"] == is_long]
        if some:
            ours = rms([score - row["score"] for score, row in some])
            theirs = rms([row["score_bf16"] - row["score"] for _, row in some])
            spread = statistics.pstdev(row["score"] for _, row in some)
            longest = max(row["tokens"] for _, row in some)
            checks.append(ours <= factor * theirs)
            told.append(f"{len(some)} of up to {longest} tokens: {ours:.4f} and {theirs:.4f}, at a spread of {spread:.2f}")
    return Promise(part, name, all(checks), "; ".join(told))


def same_bits(findings: Findings, model: str, kind: str) -> Promise:
    part = f"{model}-{kind}"
    alone = findings.named(f"{model}-up", "alone")
    checks = []
    told = []
    for which in SAME_BITS[kind]:
        line = findings.named(part, which)
        if line and alone:
            differing = sum(a != b for a, b in zip(line["scores"], alone["scores"], strict=True))
            checks.append(not differing and have_stopped(findings, part))
            told.append(f"{which}: {differing} of {len(line['scores'])} differ")
            if evidence := EVIDENCE.get(which):
                checks.append(line[evidence] > 0)
                told[-1] += f", with {line[evidence]} {evidence.replace('_', ' ')}"
    return Promise(part, f"{model}: the same bits alone, {', '.join(SAME_BITS[kind])}", all_hold(checks), "; ".join(told))


def speeds(findings: Findings, model: str) -> dict[str, tuple[float, float]]:
    """Returns the tokens per second of Assay and of the stand-in, for each length."""
    rates = {}
    for theirs in findings.having(f"{model}-stand-in", "tokens_per_second"):
        if ours := findings.named(f"{model}-up", theirs["name"]):
            rates[theirs["name"]] = (ours["bench"]["input_tokens_per_second"], theirs["tokens_per_second"])
    return rates


def speed(findings: Findings) -> Promise:
    name = f"27b: at least {STAND_IN_SHARE} times the stand-in for vLLM through the gateway, at 1024 tokens"
    rates = speeds(findings, "27b").get("1024 tokens")
    if not rates:
        return Promise("27b-stand-in", name, None, "", is_speed=True)

    ours, theirs = rates
    found = f"{ours / theirs:.3f} times: {ours:.0f} and {theirs:.0f} tokens/s"
    return Promise("27b-stand-in", name, ours >= STAND_IN_SHARE * theirs, found, is_speed=True)


def times(findings: Findings) -> Promise:
    name = f"27b: the first score within {START_SECONDS} s of the start, `sleep` and `wake` in {SLEEP_AND_WAKE_SECONDS} s"
    seconds = {line["name"]: line["seconds"] for line in findings.having("27b-up", "memory")}
    checks = [seconds["start"] < START_SECONDS] if "start" in seconds else []
    if "wake" in seconds:
        checks.append(seconds["sleep"] + seconds["wake"] < SLEEP_AND_WAKE_SECONDS)

    found = "; ".join(f"{which} {value:.1f} s" for which, value in seconds.items())
    return Promise("27b-up", name, all_hold(checks), found, is_speed=True)


# === measurements ===


def measurements(findings: Findings) -> Iterator[str]:
    for model in MODELS:
        part = f"{model}-up"
        for line in findings.having(part, "memory"):
            yield f"{model}, {line['name']}: {line['seconds']:.1f} s, then {line['memory']} in use"
        for line in findings.having(part, "bench"):
            rate = line["bench"]["input_tokens_per_second"]
            latency = line["bench"]["latency_seconds"]
            yield f"{model}, {line['name']}: {rate:.0f} tokens/s; median {latency['p50']:.3f} s, longest {latency['max']:.3f} s"
        for which, (ours, theirs) in speeds(findings, model).items():
            yield f"{model}, {which}: {ours / theirs:.3f} times the {theirs:.0f} tokens/s of the stand-in for vLLM"
        if line := findings.named(f"{model}-cluster", "real pairs"):
            yield f"{model}, {line['conversations']} real conversations: {line['tokens']} tokens in {line['seconds']:.1f} s"
        if rows := [row for row in findings.expected(part) if "score_bf16_in_batch" in row]:
            yield f"{model}, transformers alone and in a batch: {batch_noise(rows)}"


def batch_noise(rows: list[Json]) -> str:
    """Describes how far transformers' scores move in a batch, as tests/benches/score/batch_noise.py does on CPUs."""
    groups = [rows[start : start + GROUP_SIZE] for start in range(0, len(rows), GROUP_SIZE)]

    def is_above_mean(group: list[Json], key: str) -> list[bool]:
        mean = statistics.fmean(row[key] for row in group)
        return [row[key] > mean for row in group]

    def changed_signs(group: list[Json]) -> int:
        signs = zip(is_above_mean(group, "score_bf16"), is_above_mean(group, "score_bf16_in_batch"), strict=True)
        return sum(alone != together for alone, together in signs)

    moves = [row["score_bf16_in_batch"] - row["score_bf16"] for row in rows]
    spread = statistics.fmean(statistics.stdev(row["score_bf16"] for row in group) for group in groups)
    changes = [changed_signs(group) for group in groups]
    return (
        f"{sum(map(bool, moves))} of {len(moves)} scores move, by {rms(moves) / spread:.3f} of the spread in a group; "
        f"{sum(changes)} advantages in {sum(map(bool, changes))} of {len(groups)} groups change their sign"
    )
