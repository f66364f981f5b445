#!/usr/bin/env python3
"""Generate word problems, each with a correct solution and one with a wrong step.

    ./problems.py KIND COUNT SEED >pairs.jsonl

    one     problems with one wrong step in the rejected solution
    many    problems with mistakes in all its steps, from which a model learns faster
    unseen  as `one`, with problems that the other kinds never have
    samples unseen problems with eight labelled solutions each, in place of pairs

The problem of the model card (docs/model-card.jsonl) is never generated.
"""
from __future__ import annotations

import dataclasses
import json
import random
import sys
import zlib
from collections.abc import Collection, Iterator

GIRLS = "Jane Mary Anna Emma Lucy Sara Rosa Nina Alice Julia Kate Amy".split()
BOYS = "Mark Tom Peter Paul Ben Omar Ivan Leo David Carl Sam Jack".split()
ITEMS = "apple pear book card coin cookie egg flower marble orange pencil stamp sticker toy".split()
PEOPLE = "siblings friends cousins sisters brothers neighbors".split()
# sign, the words in the problem, the words in the solution
CHANGES = [
    ("-", "gives {n} {items} to {her} friend {friend}", "gives {n} to {friend}"),
    ("-", "sells {n} {items} to {friend}", "sells {n} to {friend}"),
    ("-", "loses {n} {items}", "loses {n} {items}"),
    ("+", "buys {n} more {items}", "buys {n} more {items}"),
    ("+", "finds {n} more {items}", "finds {n} more {items}"),
    ("+", "gets {n} {items} from {friend}", "gets {n} from {friend}"),
]
MODEL_CARD = (12, [("-", 4), ("+", 1), ("÷", 3)])
MOST = 30  # the largest number of items
MOST_CHANGE = 9  # the largest number that is added or subtracted


@dataclasses.dataclass(frozen=True)
class Step:
    """A change of the number of items. A division is among `operand` people."""
    sign: str
    operand: int
    told: str = ""
    retold: str = ""
    shares_self: bool = False  # one of the people is the owner


@dataclasses.dataclass(frozen=True)
class Problem:
    start: int
    steps: list[Step]
    words: dict[str, str]

    def fill(self, text: str, **more: object) -> str:
        return text.format(**self.words, **more)

    def items(self, count: float) -> str:
        return self.words["item"] if count == 1 else self.words["items"]


def number(value: float) -> str:
    return f"{value:.1f}".removesuffix(".0")


def result(sign: str, state: float, operand: int) -> float:
    return state - operand if sign == "-" else state + operand if sign == "+" else state / operand

# === problems ===


def division(rng: random.Random, state: int) -> Step | None:
    people = [count for count in range(2, 7) if state % count == 0 and state > count]
    if not people:
        return None
    operand = rng.choice(people)
    shares_self = operand > 2 and rng.random() < 0.6
    return Step("÷", operand, told=rng.choice(PEOPLE), shares_self=shares_self)


def problem(rng: random.Random) -> Problem:
    """Return a problem whose numbers stay small and whole."""
    her, names = rng.choice([("her", GIRLS), ("his", BOYS)])
    name, friend = rng.choice(names), rng.choice(GIRLS + BOYS)
    item = rng.choice(ITEMS)
    words = {"name": name, "friend": friend, "item": item, "items": item + "s", "her": her,
             "she": "she" if her == "her" else "he", "herself": "herself" if her == "her" else "himself"}
    state = start = rng.randint(3, 20)
    steps: list[Step] = []
    count = rng.choice([1, 2, 3, 3])
    while len(steps) < count:
        last = len(steps) + 1 == count
        step = division(rng, state) if last and rng.random() < 0.8 else None
        if step is None:
            sign, told, retold = rng.choice(CHANGES)
            most = min(MOST_CHANGE, state - 1) if sign == "-" else MOST_CHANGE
            step = Step(sign, rng.randint(1, most), told, retold)
        after = result(step.sign, state, step.operand)
        if 2 <= after <= MOST or (step.sign == "÷" and after >= 2):
            steps.append(step)
            state = int(after)
    if name == friend or (start, [(step.sign, step.operand) for step in steps]) == MODEL_CARD:
        return problem(rng)
    return Problem(start, steps, words)


def sharing(it: Problem, step: Step) -> str:
    """Return who the items are divided among."""
    others = step.operand - step.shares_self
    return it.fill("among {herself} and {her} " if step.shares_self else "among {her} ") + f"{others} {step.told}"


def clause(it: Problem, step: Step) -> str:
    if step.sign == "÷":
        return it.fill("splits all {her} {items} equally ") + sharing(it, step)
    return it.fill(step.told.replace("{items}", it.items(step.operand)), n=step.operand)


def question(it: Problem) -> str:
    is_shared = it.steps[-1].sign == "÷"
    return it.fill("How many {items} does each person get?" if is_shared else "How many {items} does {name} have now?")


def story(rng: random.Random, it: Problem) -> str:
    clauses = [clause(it, step) for step in it.steps]
    she = it.words["she"].capitalize()
    if len(clauses) == 1:
        told = f"{she} {clauses[0]}."
    elif rng.random() < 0.3:
        told = f"{she} {clauses[0]}. " + " ".join(f"Then {she.lower()} {other}." for other in clauses[1:])
    else:
        told = f"{she} {clauses[0]}, " + "".join(f"then {other}, " for other in clauses[1:-1]) + f"and finally {clauses[-1]}."
    return it.fill("{name} has ") + f"{it.start} {it.items(it.start)}. {told} {question(it)}"

# === solutions ===


def solved_step(it: Problem, place: int, state: float, is_wrong: bool) -> tuple[str, float]:
    """Return the text of a step and the number of items after it. A mistake is the wrong operation, or the wrong people."""
    step = it.steps[place]
    if is_wrong and step.sign == "÷":
        people = step.operand + (-1 if step.shares_self else 1)
        step = dataclasses.replace(step, operand=people, shares_self=not step.shares_self)
    elif is_wrong:
        step = dataclasses.replace(step, sign="+" if step.sign == "-" else "-")
    after = result(step.sign, state, step.operand)
    equation, items = f"{number(state)} {step.sign} {step.operand} = {number(after)}", it.items(after)
    if step.sign == "÷":
        text = it.fill("{name} ") + f"splits the {number(state)} {it.items(state)} equally {sharing(it, step)}"
        return f"{text} ({step.operand} people in total). {equation} {items} each. Each person gets {int(after)} {it.items(int(after))}.", after
    retold = it.fill(step.retold.replace("{items}", it.items(step.operand)), n=step.operand)
    begin = f"starts with {number(state)} {it.items(state)} and " if place == 0 else ""
    return it.fill("{name} ") + f"{begin}{retold}. {equation}. " + it.fill("{name} now has ") + f"{number(after)} {items}.", after


def solution(it: Problem, wrong: Collection[int] = ()) -> str | None:
    """Return a solution with mistakes in some steps, or `None` if it has negative numbers."""
    state, lines = float(it.start), []
    for place in range(len(it.steps)):
        text, state = solved_step(it, place, state, place in wrong)
        lines.append(f"{place + 1}. {text}")
        if state < 0:
            return None
    return "\n".join(lines)


# === pairs ===


def pair(rng: random.Random, kind: str) -> dict[str, str]:
    it = problem(rng)
    places = range(len(it.steps))
    rejected = solution(it, places if kind == "many" else [rng.choice([*places, places[-1]])])
    return {"prompt": story(rng, it), "chosen": solution(it), "rejected": rejected} if rejected else pair(rng, kind)


def is_unseen(prompt: str) -> bool:
    return zlib.crc32(prompt.encode()) % 10 == 0


def pairs(kind: str, count: int, seed: int) -> Iterator[dict[str, str]]:
    """Return preference pairs with different prompts."""
    rng, known = random.Random(seed), set()
    while len(known) < count:
        made = pair(rng, kind)
        if made["prompt"] not in known and is_unseen(made["prompt"]) == (kind == "unseen"):
            known.add(made["prompt"])
            yield made


# === samples ===


def samples(count: int, seed: int) -> Iterator[dict[str, object]]:
    """Return unseen problems with eight solutions, in which each step is wrong half of the time."""
    rng, known = random.Random(seed), set()
    while len(known) < count:
        it = problem(rng)
        prompt = story(rng, it)
        mistakes = [[place for place in range(len(it.steps)) if rng.random() < 0.5] for _ in range(8)]
        responses = [solution(it, wrong) for wrong in mistakes]
        if prompt not in known and is_unseen(prompt) and all(responses):
            known.add(prompt)
            yield {"prompt": prompt, "responses": responses, "correct": [not wrong for wrong in mistakes]}


if __name__ == "__main__":
    kind, count, seed = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
    for made in samples(count, seed) if kind == "samples" else pairs(kind, count, seed):
        print(json.dumps(made, ensure_ascii=False))
