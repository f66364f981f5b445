"""The results of scoring, and the check of their fingerprints."""

from __future__ import annotations

import html
import logging
import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from .errors import FingerprintError, MissingScoreError

log = logging.getLogger("assay_reward")

SCORED = frozenset({"ok", "truncated"})
# a retry may give these conversations a score
PASSING = frozenset({"unavailable", "deadline_exceeded"})


@dataclass(frozen=True, slots=True)
class Problem:
    """The reason why there is no score."""

    code: str
    """The error code: `too_long`, `unknown_role`, ..."""
    path: str
    """The part of the row that is wrong, such as `messages[2].role`; empty for the whole row."""
    message: str

    def __str__(self) -> str:
        return f"{self.path}: {self.message}" if self.path else self.message


@dataclass(frozen=True, slots=True)
class Verdict:
    """The verdict of a judge on one criterion, for one response."""

    name: str
    """The name of the criterion; empty if it has none."""
    value: float
    """The probability of yes, the expected value of a rating or a choice, or the mean probability of winning a pair."""
    label_mass: float
    """The probability that the answer begins with one of the labels. If it is low, the value means little."""
    probabilities: tuple[float, ...] = ()
    """The softmax over the labels alone. For a pair, the probabilities of winning and of losing."""
    logit: float | None = None
    """The difference between the logits of the two labels, for a yes-or-no question or a pair."""
    disagreement: float | None = None
    """For a pair, the mean difference between the probabilities of winning in the two orders."""

    def __str__(self) -> str:
        name = f"{self.name}: " if self.name else ""
        disagreement = "" if self.disagreement is None else f", disagreement {self.disagreement:.3f}"
        return f"{name}{self.value:.3f} (label mass {self.label_mass:.3g}{disagreement})"


@dataclass(frozen=True, slots=True)
class Critique:
    """The text that a judge has written about one question."""

    criterion: str
    """The name of the criterion, or else the start of its text."""
    text: str
    opponent: int | None = None
    """For a pair, the index of the response that was shown second."""


@dataclass(frozen=True, slots=True)
class Result:
    """The result of a conversation."""

    status: str
    """`ok` or `truncated` if there is a score. Otherwise `too_long`, `invalid`, `low_mass`, `no_verdict`, `internal`,
    `unavailable` or `deadline_exceeded`."""
    value: float | None = None
    """The raw logit or the reward of a judge, or None. `score` is the same, but raises if there is none."""
    tokens: int = 0
    """Number of scored tokens; for a conversation that is too long, a lower bound of its length."""
    computed_tokens: int = 0
    """Number of tokens computed for this conversation. A prefix that several share is counted for only one."""
    cached: bool = False
    """True if the score was computed for an earlier request and is free for this one."""
    truncated_from: int | None = None
    """The length before truncation, or a lower bound of it."""
    generation: int = 0
    """The generation of the weights that computed the score."""
    fingerprint: str = ""
    """Identifies the weights and numerics. Equal fingerprints mean bitwise identical scores, unless the fingerprint
    begins with `varying`."""
    outputs: tuple[float, ...] = ()
    """The conversation's feature vector, if the server was started to return features."""
    problem: Problem | None = None
    """The reason why there is no score."""
    steps: tuple[float, ...] = ()
    """The scores of the steps, for process reward models and with `step_token` or `step_positions`."""
    score_name: str = ""
    """For a model with several outputs, the name of the output that is used as the score."""
    named_outputs: Mapping[str, float] = field(default_factory=dict, hash=False)
    """For a model with several outputs, the remaining outputs by name, such as the objectives of ArmoRM."""
    request_id: str = field(default="", compare=False)
    """The id of the request in the gateway's logs and in `assay models compare`; empty if no request was sent."""
    reused_tokens: int = field(default=0, compare=False)
    """Number of tokens that came from the prefix cache. They are charged like computed tokens."""
    criteria: tuple[Verdict, ...] = ()
    """The verdicts of a judge, in the order of the rubric. A result with the status `low_mass` has them too."""
    unread: tuple[str, ...] = ()
    """The parts of the row that do not reach the model, such as `reasoning` or `tool_calls`."""
    substitute: float | None = None
    """The fallback reward that the option `missing` gives. For a response without an answer, it is also `score`."""
    guesses: tuple[str, ...] = ()
    """The guesses that the gateway made about the row's format, such as `prompt_turns` or `end_token`."""
    reward_inputs: Mapping[str, str] | None = field(default=None, compare=False, repr=False)
    """For a reward file, the inputs of its digest other than the fingerprint."""
    part_scores: Mapping[str, float | None] = field(default_factory=dict, hash=False)
    """For a reward of several parts, each part's score by name. A part keeps its score even if another part fails."""
    generated_tokens: int = field(default=0, compare=False)
    """Number of tokens that a judge has written for this conversation. They are charged in addition to `tokens`."""
    critiques: tuple[Critique, ...] = ()
    """The judge's critiques of this response, if the judge's file keeps them. A critique of a pair belongs to the
    response that was shown first."""
    reward_digest: str = field(default="", compare=False)
    """The digest of the reward, as in `assay inspect` and `assay status`. It also covers options that the call adds."""
    substitute_reason: str = field(default="", compare=False)
    """The reason for `substitute`, such as `too_long` or `no_answer`."""
    reader_version: int | None = field(default=None, compare=False)
    """The version of the rules that turn a row into the model's input. An upgrade can increase this version without
    changing `reward_digest`."""

    def _repr_html_(self) -> str:
        return html_table([self])

    def __str__(self) -> str:
        if not self.criteria:
            return repr(self)
        title = f"{self.status}: {self.score:.3f}" if self.ok else f"{self.status}: {self.problem or 'no score'}"
        return "\n".join([title, *(f"  {number}. {verdict}" for number, verdict in enumerate(self.criteria))])

    @property
    def ok(self) -> bool:
        """True if there is a score."""
        return self.value is not None

    @property
    def score(self) -> float:
        """The raw logit, or the reward of a judge. Raises `MissingScoreError` if there is no score."""
        if self.substitute is not None and self.substitute_reason == "no_answer":
            return self.substitute
        if self.value is None:
            raise MissingScoreError(f"{self.status}: {self.problem or 'no score'}")
        return self.value

    @classmethod
    def read(
        cls,
        said: Mapping[str, Any],
        request_id: str = "",
        inputs: Mapping[str, str] | None = None,
        digest: str = "",
        reader_version: int | None = None,
    ) -> Result:
        """Parses a result from a gateway. Raises KeyError, TypeError or ValueError if it is invalid."""
        status, score = said["status"], said["score"]
        if (status in SCORED) != (isinstance(score, (int, float)) and math.isfinite(score)):
            raise ValueError(f"status {status!r} with score {score!r}")
        return cls(
            status=str(status),
            value=None if score is None else float(score),
            tokens=int(said["tokens"]),
            computed_tokens=int(said.get("computed_tokens") or 0),
            cached=bool(said.get("cached")),
            truncated_from=said.get("truncated_from"),
            generation=int(said.get("generation") or 0),
            fingerprint=str(said.get("fingerprint") or ""),
            outputs=tuple(map(float, said.get("outputs") or ())),
            steps=tuple(map(float, said.get("steps") or ())),
            score_name=str(said.get("score_name") or ""),
            named_outputs={name: float(value) for name, value in (said.get("named_outputs") or {}).items()},
            problem=_problem(said),
            request_id=request_id,
            reward_inputs=inputs,
            reward_digest=digest,
            reader_version=reader_version,
            part_scores=dict(said.get("part_scores") or {}),
            substitute=said.get("substitute"),
            substitute_reason=said.get("substitute_reason", ""),
            reused_tokens=int(said.get("reused_tokens") or 0),
            generated_tokens=int(said.get("generated_tokens") or 0),
            critiques=tuple(map(_critique, said.get("critiques") or ())),
            criteria=tuple(map(_verdict, said.get("criteria") or ())),
            unread=tuple(said.get("unread") or ()),
            guesses=tuple(said.get("guesses") or ()),
        )


class ResultList(list[Result]):
    """The results of the responses to a prompt. A notebook shows them as a table."""

    def _repr_html_(self) -> str:
        return html_table(self)


def html_table(results: Sequence[Result]) -> str:
    """Returns a table with a row for each result, and the columns that any of them fills."""
    rows = [{"": number, **_cells(result)} for number, result in enumerate(results)]
    names = dict.fromkeys(name for row in rows for name in row)
    columns = [name for name in names if any(row.get(name) is not None for row in rows)]
    body = "".join(_html_row("td", map(row.get, columns)) for row in rows)
    return f"<table><thead>{_html_row('th', columns)}</thead><tbody>{body}</tbody></table>"


def _cells(result: Result) -> dict[str, object]:
    return {
        "score": result.value,
        "substitute": result.substitute,
        **{f"part {name}": score for name, score in result.part_scores.items()},
        **{f"criterion {verdict.name or number}": verdict.value for number, verdict in enumerate(result.criteria)},
        **{f"output {name}": value for name, value in result.named_outputs.items()},
        "steps": ", ".join(f"{step:.4g}" for step in result.steps) or None,
        "label mass": min((verdict.label_mass for verdict in result.criteria), default=None),
        "tokens": result.tokens,
        "status": result.status,
        "unread": ", ".join(result.unread) or None,
        "guesses": ", ".join(result.guesses) or None,
        "problem": result.problem,
    }


def _html_row(tag: str, cells: Iterable[object]) -> str:
    texts = ("" if cell is None else format(cell, ".4g" if isinstance(cell, float) else "") for cell in cells)
    return "<tr>" + "".join(f"<{tag}>{html.escape(text)}</{tag}>" for text in texts) + "</tr>"


@dataclass(frozen=True, slots=True)
class Question:
    """The input of a judge for one criterion."""

    text: str
    ids: tuple[int, ...]
    label_ids: tuple[int, ...]
    """The tokens whose probabilities are read after `ids`."""


@dataclass(frozen=True, slots=True)
class Tokenized:
    """The model's input for one conversation, as text and tokens."""

    status: str
    """`ok`, `truncated`, `too_long` or `invalid`."""
    text: str = ""
    """The rendered text; empty for token ids."""
    ids: tuple[int, ...] = ()
    truncated_from: int | None = None
    """The length before truncation, or a lower bound of it."""
    problem: Problem | None = None
    """The reason why the model cannot read the conversation."""
    questions: tuple[Question, ...] = ()
    """The questions that a judge asks about the conversation. `text` and `ids` hold the first question."""
    unread: tuple[str, ...] = ()
    """The parts of the row that do not reach the model, such as `reasoning` or `tool_calls`."""
    guesses: tuple[str, ...] = ()
    """The guesses that the gateway made about the row's format, such as `prompt_turns` or `end_token`."""

    @classmethod
    def read(cls, said: Mapping[str, Any]) -> Tokenized:
        """Parses a gateway's answer for a conversation. Raises KeyError or TypeError if it is invalid."""
        return cls(
            status=said["status"],
            text=said["text"],
            ids=tuple(said["ids"]),
            truncated_from=said.get("truncated_from"),
            problem=_problem(said),
            questions=tuple(map(_question, said.get("questions") or ())),
            unread=tuple(said.get("unread") or ()),
            guesses=tuple(said.get("guesses") or ()),
        )


def _critique(said: Mapping[str, Any]) -> Critique:
    return Critique(str(said["criterion"]), str(said["text"]), said.get("opponent"))


def _verdict(said: Mapping[str, Any]) -> Verdict:
    return Verdict(
        name=str(said.get("name") or ""),
        value=float(said["value"]),
        label_mass=float(said["label_mass"]),
        probabilities=tuple(map(float, said["probabilities"])),
        logit=said.get("logit"),
        disagreement=said.get("disagreement"),
    )


def _question(said: Mapping[str, Any]) -> Question:
    return Question(said["text"], tuple(said["ids"]), tuple(said["label_ids"]))


def _problem(said: Mapping[str, Any]) -> Problem | None:
    problem = said.get("problem")
    if not problem:
        return None

    # the gateway does not know what its option is called here
    message = problem["message"]
    if problem["code"] == "too_long" and "tokens exceed" in message and "truncat" not in message:
        message += " (truncation='left' or 'right' scores a part of it)"
    return Problem(problem["code"], problem["path"], message)


class Fingerprints:
    """The fingerprints and the reward file of a run. Neither may change, unless `mixed` is set."""

    def __init__(self, *, mixed: bool = False) -> None:
        self.mixed = mixed
        self.seen: set[str] = set()
        self._reward_inputs: Mapping[str, str] | None = None
        self._readers: set[int] = set()

    def check(self, results: Iterable[Result]) -> None:
        """Raises FingerprintError if there is a second fingerprint, or a changed reward file. Warns of a new reader."""
        for result in results:
            if result.ok:
                self.seen.add(result.fingerprint)
            if result.reader_version is not None and result.reader_version not in self._readers:
                self._add_reader(result.reader_version)
            if result.reward_inputs and result.reward_inputs != self._reward_inputs and not self.mixed:
                self._adopt(result.reward_inputs)
        if len(self.seen) > 1 and not self.mixed:
            raise FingerprintError(
                f"scores of one run have different fingerprints, {' and '.join(sorted(self.seen))}: other weights "
                "were promoted, or the dtype or the hardware has changed, and the scores cannot be compared "
                "(mixed_fingerprints=True permits it)"
            )

    def _add_reader(self, version: int) -> None:
        if self._readers:
            log.warning(
                "the reader's version has changed from %s to %d during this run, so some rollouts may get other "
                "rewards under the same digest: see the corrected readings in docs/upgrade.md",
                " and ".join(map(str, sorted(self._readers))),
                version,
            )
        self._readers.add(version)

    def _adopt(self, inputs: Mapping[str, str]) -> None:
        before = self._reward_inputs or inputs
        # the reader's version changes with an upgrade, which a run must survive
        for name in sorted({*before, *inputs} - {"reader"}):
            if before.get(name) != inputs.get(name):
                raise FingerprintError(
                    f"the reward has changed during this run: {name} is {inputs.get(name, 'unset')} instead of "
                    f"{before.get(name, 'unset')} (mixed_fingerprints=True permits it)"
                )
        self._reward_inputs = inputs
