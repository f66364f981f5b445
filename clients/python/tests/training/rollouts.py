"""The questions of these tests, a scripted policy, and the check of a training step."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass

import pytest

from recipes.common import Scorer

Serve = Callable[[str], Scorer]
"""Serves the text of a reward file, whose first line has its name."""

SOLUTIONS = {f"What is {number} - 4?": number - 4 for number in range(12, 16)}
QUESTIONS = list(SOLUTIONS)
GROUP_SIZE = 4
END = "<|im_end|>"
TOLERANCE = 1e-5


@dataclass(frozen=True)
class Rollout:
    """A sample with which the trainer updates the policy."""

    question: str
    response: str
    reward: float
    advantage: float

    @property
    def is_right(self) -> bool:
        return self.response.startswith(f"It is {SOLUTIONS[self.question]}.")

    def direct_reward(self, scorer: Scorer, remark: str = "", **columns: float) -> float:
        """Returns the reward that Assay gives without any trainer. `remark` follows the question."""
        question = self.question + remark
        messages = [{"role": "user", "content": question}, {"role": "assistant", "content": self.response}]
        return scorer.reward(messages=messages, rubric=None, **columns)


class ScriptedPolicy:
    """Gives each group a right answer, a wrong one, an empty one, and one that does not end."""

    def __init__(self) -> None:
        self._calls: Counter[str] = Counter()

    def respond(self, prompt: str) -> str:
        right = SOLUTIONS[question_in(prompt)]
        wrong = f"{right + 4} + 4 = {right + 8}."
        responses = [f"It is {right}. #### {right}{END}", f"{wrong} It is {right + 8}.{END}", END, wrong * 4]
        self._calls[prompt] += 1
        return responses[self._calls[prompt] % GROUP_SIZE]


def question_in(prompt: str) -> str:
    [question] = [question for question in QUESTIONS if question in prompt]
    return question


def check_step(step: Sequence[Rollout], rewards: Sequence[float]) -> None:
    """Checks that every rollout has arrived with Assay's reward, and that the advantages have the rewards' order."""
    assert Counter(rollout.question for rollout in step) == dict.fromkeys(QUESTIONS, GROUP_SIZE)
    assert [rollout.reward for rollout in step] == pytest.approx(rewards, abs=TOLERANCE)

    ordered_groups = set()
    for better, worse in itertools.permutations(step, 2):
        if better.question == worse.question and better.reward > worse.reward + TOLERANCE:
            assert better.advantage > worse.advantage, f"the trainer does not prefer {better} to {worse}"
            ordered_groups.add(better.question)
    assert ordered_groups == set(QUESTIONS), "a group has only equal rewards"
