"""The option `missing` of reward functions: decides which failures get a reward, and which end the training.

The gateway tells them apart. It sets `substitute` for a closed list of reasons. If the policy could not avoid the
failure, the message of the problem has the remedy.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Sequence
from dataclasses import replace
from typing import Any, Literal, TypeAlias

from .errors import MissingScoreError
from .groups import ServedModel, prompt_key, prompt_of
from .options import is_number
from .results import Problem, Result
from .rows import Row

log = logging.getLogger("assay_reward")

Missing: TypeAlias = Literal["raise", "none", "lowest"] | float

MAX_QUOTED_CHARACTERS = 200
OUTAGE_WARNING_SECONDS = 10.0
# these are about the response also without a substitute, where `lowest` has found no score
RESPONSE_CODES = ("low_mass", "no_verdict", "too_long", "special_token", "no_answer")
# the status and the place if the question alone exceeds the limit of a reward file
LONG_PROMPT = ("too_long", "prompt")
OWN_SCORES: dict[str, Any] = {"missing": "lowest"}


class Substitutes:
    """Turns the results of a training run into rewards."""

    def __init__(self, missing: Missing, on_outage: str | None, *, takes_none: bool) -> None:
        if on_outage is None:
            # the policy would learn from a number, whereas trainers leave out a None
            on_outage = "substitute" if missing == "none" else "raise"
        if on_outage not in ("substitute", "raise"):
            raise ValueError(f"on_outage is {on_outage!r}, but must be 'substitute' or 'raise'")
        if missing == "none" and not takes_none:
            raise ValueError("missing is 'none', but this trainer needs a number: pass 'raise', or the reward to use")
        if not is_number(missing) and missing not in ("raise", "none", "lowest"):
            raise ValueError(f"missing is {missing!r}, but must be 'lowest', 'raise', 'none' or a number")
        self._missing = missing
        self.is_set_by_caller = missing != "raise"
        self._on_outage = on_outage
        self._logged_reasons: set[str] = set()
        self._lost_scores = 0
        self._outage_warned_at = -math.inf

    @property
    def number(self) -> float | None:
        """The reward of all responses without a score, if it is one number."""
        return None if isinstance(self._missing, str) else float(self._missing)

    def follow_reward_file(self, model: ServedModel) -> None:
        """Takes `missing` from the reward's file, if that sets it. It then never covers an outage."""
        if model.missing is None:
            return
        of_file: Any = model.missing if model.missing in ("raise", "lowest") else float(model.missing)
        if self.is_set_by_caller and self._missing != of_file:
            raise ValueError(
                f"missing is {self._missing!r}, but the reward's file sets it to {model.missing}: leave it out"
            )
        self._missing = of_file
        self._on_outage = "raise"

    def call_options(self, model: ServedModel) -> dict[str, Any]:
        """Returns the options that make the gateway mark the failures that responses have caused."""
        # a value that a restart has removed from the file only covers responses that have no score of their own
        if model.missing is not None or not self.is_set_by_caller:
            return {}
        if self._missing == "lowest" and model.is_judge:
            return {"missing": "lowest"}
        # any number marks them, whereas `lowest` marks none in a request without a score
        return {"missing": 0}

    def needs_own_scores(self, results: Sequence[Result]) -> bool:
        """True if the marks have left no lowest score. With `OWN_SCORES`, empty answers then keep theirs."""
        has_empty_answer = any(result.substitute_reason == "no_answer" for result in results)
        is_marked = all(not result.ok and not result.criteria for result in map(without_fallback_score, results))
        return self._missing == "lowest" and has_empty_answer and is_marked

    def rewards(self, rows: Sequence[Row], results: Sequence[Result], model: ServedModel) -> list[Any]:
        """Returns the reward of each rollout. Raises MissingScoreError for one that `missing` does not cover."""
        failed = [index for index, result in enumerate(results) if not result.ok]
        for index in failed:
            self.check_covered(rows[index], results[index], model)

        rewards = [result.value for result in results]
        if failed and self._missing == "lowest":
            rewards = _with_lowest(rows, results, model)
        elif not isinstance(self._missing, str):
            for index in failed:
                of_file = None if model.missing is None else results[index].substitute
                rewards[index] = float(self._missing) if of_file is None else of_file

        if failed:
            self._log([results[index] for index in failed])
        return rewards

    def _log(self, failures: Sequence[Result]) -> None:
        if lost := list(filter(_is_lost, failures)):
            self._log_outage(lost)

        for result in failures:
            reason = result.substitute_reason or (result.problem.code if result.problem else result.status)
            if not _is_lost(result) and reason not in self._logged_reasons:
                self._logged_reasons.add(reason)
                message = "missing=%r replaces a score; each reason is logged once (%s): %s"
                log.warning(message, self._missing, reason, _reason(result))

    def _log_outage(self, lost: Sequence[Result]) -> None:
        """Warns as long as the outage lasts, because the policy learns from these rewards."""
        self._lost_scores += len(lost)
        if time.monotonic() - self._outage_warned_at >= OUTAGE_WARNING_SECONDS:
            self._outage_warned_at = time.monotonic()
            log.warning(
                "missing=%r replaces scores that the server has not computed, %d so far: check `assay status`, or "
                "raise `timeout`; the reason: %s",
                self._missing,
                self._lost_scores,
                _reason(lost[0]),
            )

    def check_covered(self, row: Row, result: Result, model: ServedModel) -> None:
        """Raises MissingScoreError if `missing` does not cover a result without a score."""
        if model.is_judge and _is_about_rubric(result):
            raise MissingScoreError(
                f"{_reason(result)} (missing={self._missing!r} does not cover an absent or invalid rubric)"
            )

        if result.substitute is None and result.problem and (result.status, result.problem.path) == LONG_PROMPT:
            raise MissingScoreError(_reason(result))

        if _is_about_response(result):
            if self._missing == "raise":
                raise _error(row, result, "missing=NUMBER gives it a reward")
        elif result.status == "invalid":
            if self._missing == "raise":
                raise _error(row, result, "if the response is the cause, missing=NUMBER gives it a reward")
            raise MissingScoreError(
                f"{_reason(result)} (missing={self._missing!r} does not cover a mistake in the data or the options)"
            )
        elif self._missing in ("raise", "lowest") or (self._on_outage == "raise" and _is_lost(result)):
            raise _error(row, result, "the server has not computed it: check `assay status`, or raise `timeout`")


def without_fallback_score(result: Result) -> Result:
    """Removes a score that is only the fallback reward, so that no mean and no `lowest` counts it."""
    if result.substitute is None or not result.ok:
        return result
    problem = Problem("no_answer", "", "the response ends without an answer")
    return replace(result, status="invalid", value=None, problem=problem)


def _with_lowest(rows: Sequence[Row], results: Sequence[Result], model: ServedModel) -> list[float | None]:
    """Fills in the lowest reward of the rubric, the group or the batch. A gateway may see only a part of a group."""
    keys = list(map(_group_key, rows))
    by_group: dict[str, float] = {}
    for key, result in zip(keys, results, strict=True):
        if result.ok:
            by_group[key] = min(result.score, by_group.get(key, result.score))
    of_batch = min(by_group.values(), default=None)

    rewards: list[float | None] = []
    for row, key, result in zip(rows, keys, results, strict=True):
        if result.ok:
            rewards.append(result.score)
        elif model.is_judge and result.substitute is not None:
            rewards.append(result.substitute)
        elif of_batch is not None:
            rewards.append(by_group.get(key, of_batch))
        else:
            advice = (
                "the trainer has passed no response with a score, so none is the lowest: use missing=NUMBER, "
                "in the reward file if that sets it"
            )
            raise _error(row, result, advice)
    return rewards


def _group_key(row: Row) -> str:
    return prompt_key({"prompt": prompt_of(row["messages"]) if "messages" in row else row["prompt"]})


def _is_about_response(result: Result) -> bool:
    return result.substitute is not None or (result.problem is not None and result.problem.code in RESPONSE_CODES)


def _is_lost(result: Result) -> bool:
    return result.status != "invalid" and not _is_about_response(result)


def _is_about_rubric(result: Result) -> bool:
    if result.substitute is not None or result.problem is None:
        return False
    return result.problem.path.startswith("rubric") or result.problem.code == "label"


def _reason(result: Result) -> str:
    return f"{result.status}: {result.problem or 'no score'}"


def _error(row: Row, result: Result, advice: str) -> MissingScoreError:
    return MissingScoreError(f"{_reason(result)}{_quote_response(row)}; {advice}")


def _quote_response(row: Row) -> str:
    turns = row.get("responses") or row.get("completion") or row.get("messages")
    if not isinstance(turns, list) or not turns:
        return ""
    text = repr(turns[-1])
    return f"; the response: {text[:MAX_QUOTED_CHARACTERS]}{'...' if len(text) > MAX_QUOTED_CHARACTERS else ''}"
