"""Explains each guess and each unread part once in the life of a process."""

from __future__ import annotations

import functools
import logging

from .results import Result

log = logging.getLogger("assay_reward")

# the names that no option refuses
EXPLANATIONS = {
    "closing_turns": "an episode ends with its environment, and is scored up to the policy's last turn",
    "no_answer": "a response ends without an answer",
    "truncated_question": "truncation has removed the whole question of a prompt",
    "open_reasoning": "a text without tags may be an answer, or reasoning that was cut off",
    "response_markup": "the model reads tags or markup of the policy as a part of an answer",
    "call_text": "a tool call or its result is read as text of the policy",
    "split_length": "a length leaves out turns of the environment that the policy may have forged in its text",
    "no_template": "a text lacks the reward model's chat template, so its score means little",
    "added_template": "strings get the chat template; if TRL trained the model on strings, set encoder_input to joined",
    "template_fit": "a rollout is rewritten for a reward model whose template lacks its tools or its order of roles",
}


def warn_of_reading(result: Result) -> None:
    """Logs the names in a result that are new."""
    for names, warn in ((result.unread, _warn_of_unread), (result.guesses, _warn_of_guess)):
        for name in names:
            if name in EXPLANATIONS:
                _explain(name)
            else:
                warn(name)


@functools.cache
def _explain(name: str) -> None:
    log.warning("%s (%s): tokenize() shows what the model reads", EXPLANATIONS[name], name)


@functools.cache
def _warn_of_guess(guess: str) -> None:
    if guess == "control_token":
        advice = "strict_special_tokens=True keeps a response from writing the reward model's special tokens"
    elif guess.startswith("rubric"):
        advice = "set rubric_lines, or give each criterion as a mapping"
    else:
        advice = "set policy_format, or pass messages"
    log.warning(
        "the gateway has guessed how to read a text (%s): %s; tokenize() shows what the model reads, and "
        "guesses='refuse' makes this an error",
        guess,
        advice,
    )


@functools.cache
def _warn_of_unread(part: str) -> None:
    problem = "some of the input does not reach the model"
    refusal = "unread='refuse' makes this an error"
    if part == "end_token":
        problem = "the model reads an end token as a part of the text"
    if part in ("end_token", "reasoning", "earlier_reasoning"):
        refusal += " unless the policy is named"
    log.warning("%s (%s): tokenize() shows what it reads, and %s", problem, part, refusal)
