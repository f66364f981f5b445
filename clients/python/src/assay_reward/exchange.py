"""The protocol of a call without I/O: requests, retries, and the interpretation of responses.

The functions are generators. They yield a `Send` or a `Pause`, receive its result, and return the response. `Client`
and `AsyncClient` only execute these steps.

| event | reaction |
|---|---|
| no connection, a truncated response, 408, 429, 502, 503, 504 | try the next gateway; pause if all have failed |
| this gateway cannot score, and the client has found another that can | try the next gateway |
| a wrong scheme or CA at every URL, before any answer | an error |
| 500, or 200 with an invalid response | try the next gateway, at most three times |
| Assay's 429 without `Retry-After` | an error: the request can never be accepted |
| some conversations are `unavailable` or `deadline_exceeded` | send only those conversations again, after a pause |
| 413 for several rows | split the rows into two calls |
| 413 for a single row | give the row's longest response the status `too_long` |
| any other status | an error |

Pauses double from 0.1 to 8 seconds, with jitter, and are never shorter than `Retry-After`. A single `score` has one
deadline, and with several gateways each attempt may take half of the remaining time.
`score_many` and reward functions renew their deadline with each score of the tenant. They also split a request that
exceeds a key's limit, or that a proxy keeps cutting off.
"""

from __future__ import annotations

import contextlib
import copy
import functools
import itertools
import json
import logging
import math
import os
import random
import time
import urllib.parse
import uuid
from collections.abc import Callable, Generator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from datetime import timedelta
from typing import Any, TypeAlias, TypeVar

from .credentials import without_key
from .errors import AssayError, RefusedError, UnavailableError
from .groups import ServedModel
from .listing import Listing
from .queue_progress import QueueProgress
from .reading_warnings import warn_of_reading
from .results import PASSING, SCORED, Problem, Result, Tokenized
from .reward_warnings import RewardWarnings
from .rows import Encoded
from .withheld import discard_stand_ins

log = logging.getLogger("assay_reward")

T = TypeVar("T")
# Trainers seed the global generator, often alike in all workers, and must get the same numbers from it in every run.
RANDOM = random.SystemRandom()

SHORTEST_PAUSE, LONGEST_PAUSE = 0.1, 8.0  # seconds
ANSWERS_AFTER_ERRORS = 3
MAX_REFRESH_SECONDS = 5.0
MIN_REQUEST_SECONDS = 1.0
# a request that fails within this share of the timeout has met a dead gateway, and not the timeout of a proxy
MIN_PROXY_TIMEOUT_SHARE = 1 / 60
PASSING_STATUS = frozenset({408, 429, 502, 503, 504})
# Maximum size in bytes that is sent without asking for the gateway's limit. A gateway with a lower one responds with
# 413.
READ_BY_ALL = 1 << 20
# these change no score, and are sent as headers
HEADER_OPTIONS = frozenset({"is_evaluation", "run"})


@dataclass(frozen=True, slots=True)
class Query:
    """What a request asks, at whichever gateway."""

    path: str
    body: bytes | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    may_split: bool = False
    """True if it has several rows of a backlog."""


@dataclass(frozen=True, slots=True)
class Send:
    """Send this request and wait for the response for at most `timeout` seconds."""

    url: str
    path: str
    headers: Mapping[str, str]
    body: bytes | None
    timeout: float
    progress: QueueProgress | None = None
    """Set if the gateway may renew the timeout. The watchdog then ends the wait, and keeps this up to date."""


@dataclass(frozen=True, slots=True)
class Pause:
    """Wait before the next step."""

    seconds: float


@dataclass(frozen=True, slots=True)
class Reply:
    """The response to a request. Names of headers are in lower case."""

    status: int
    headers: Mapping[str, str]
    body: bytes


@dataclass(frozen=True, slots=True)
class Lost:
    """The request failed without a complete response."""

    why: str
    is_setup_error: bool = False


@dataclass(frozen=True, slots=True)
class Again:
    """A failure that justifies a retry."""

    why: str
    after: float = 0.0
    is_broken: bool = False
    status: int | None = None
    code: str = ""
    is_budget_spent: bool = False


Steps: TypeAlias = Generator[Send | Pause | Future[Any], Reply | Lost | None, T]
Results: TypeAlias = tuple[Result, ...]
Options: TypeAlias = Mapping[str, Any]


class TooManyRowsError(Exception):
    """The rows of a request should be sent in two halves."""


class Patience:
    """The deadline of a call, and its backoff."""

    progress: QueueProgress | None = None
    """Set for the call of a backlog, whose deadline moves."""
    is_shared = False
    """True if the rows are of several callers, of whom none should wait for the retries of another."""
    is_budget_spent = False
    """True while the call of a backlog is refused for its budget."""
    cuts = 0
    """The number of requests that have ended after a while, before their timeout and without a word of Assay."""
    cut_seconds = 0.0
    """The duration of the last of them."""

    def __init__(
        self, seconds: float, clock: Callable[[], float] = time.monotonic, chance: Callable[[], float] = RANDOM.random
    ) -> None:
        self.seconds, self.clock, self.chance = seconds, clock, chance
        self.started_at = clock()
        self.longest = SHORTEST_PAUSE

    def left(self) -> float:
        """Returns the seconds until the deadline."""
        return self.started_at + self.seconds - self.clock()

    def has_time(self) -> bool:
        """True if another request is worth a try."""
        return self.left() > min(self.seconds / 10, LONGEST_PAUSE)

    def backoff(self, after: float) -> float:
        """Returns the length of the next pause, of at least `after` seconds."""
        seconds = self.longest * (1 + self.chance()) / 2
        self.longest = min(2 * self.longest, LONGEST_PAUSE)
        # the gateway keeps the place of a limited request only for two seconds more
        return max(seconds, after + self.chance() * min(after / 10, 1))

    def pause(self, again: Again) -> Pause | None:
        """Returns the pause after a failure; None if it exceeds the deadline."""
        seconds = self.backoff(again.after)
        return Pause(seconds) if seconds < self.left() else None

    def record(self, found: Sequence[Results], sent_at: float) -> None:
        """Takes the results of a request. They do not move a fixed deadline."""

    def explain(self, failure: str) -> str:
        """Adds the limit of a proxy to the message of a failure, if requests were cut off again and again."""
        if self.cuts < 2:
            return failure
        return (
            f"{failure}; {self.cuts} requests were cut off after about {self.cut_seconds:.3g} s: "
            "if a proxy ends them, raise its time limit"
        )


@dataclass(slots=True)
class Gateways:
    """The gateways of a client, and the settings that all of its calls share."""

    urls: Sequence[str]
    headers: Mapping[str, str]
    options: Mapping[str, Any]
    timeout: float
    current: int = 0
    """The index of the gateway in use. It changes only after a failure."""
    process: int | None = field(default_factory=os.getpid)
    """The process that has chosen `current`. Any other one chooses again, so that copies of a client spread."""
    largest: int | None = None
    """Maximum size of a request in bytes; None until it was needed."""
    is_for_trainer: bool = False
    """True if calls wait at a spent budget, which may be raised, and all rows of a `score_many` share one timeout."""
    has_fixed_timeout: bool = False
    """True if `Client.score_many` uses no backlog, because the trainer allows no longer wait than the timeout."""
    has_answered: bool = False
    """True once a gateway has answered. An error of TLS is then an outage, such as an expired certificate."""
    rate_limits: dict[str, int] = field(default_factory=dict)
    """The `requests` and `tokens` that the API key may send in a minute, as far as they are limited."""
    listing: Listing = field(default_factory=Listing)
    warnings: RewardWarnings = field(default_factory=RewardWarnings)

    @property
    def url(self) -> str:
        """The address of the gateway in use."""
        if self.process != os.getpid():
            self.current = RANDOM.randrange(len(self.urls))
            self.process = os.getpid()
        return self.urls[self.current]

    def seconds_for(self, patience: Patience) -> float:
        """Returns the timeout of one request. A fixed one leaves time for the next gateway, in case this one hangs."""
        if patience.progress:
            # with less time, a timeout would replace the gateway's reason
            return max(patience.left(), min(self.timeout, MIN_REQUEST_SECONDS))
        left = max(patience.left(), 0.001)
        return left if len(self.urls) == 1 else left / 2

    def leave(self, url: str) -> None:
        """Changes to the next gateway, unless another call has done so."""
        if self.url == url:
            self.current = (self.current + 1) % len(self.urls)


def scores(
    gateways: Gateways, rows: Sequence[Encoded], options: Options, patience: Patience | None = None
) -> Steps[list[Results]]:
    """Scores rows. A row without a score has the reason in its results. Raises only if no gateway has responded."""
    patience = patience or Patience(gateways.timeout)
    sent = yield from _for_judge(gateways, patience, rows, options)
    listed = gateways.listing.models
    results = yield from _scores_with_retries(gateways, patience, sent, options)

    digests = {result.reward_digest for each in results for result in each if result.reward_digest}
    if listed is not None and not digests <= gateways.listing.digests:
        with contextlib.suppress(AssayError):  # the results are still good
            yield from models(gateways, Patience(min(gateways.timeout, MAX_REFRESH_SECONDS)))
            gateways.listing.digests |= digests
    if gateways.listing.models is not listed:
        current = yield from _for_judge(gateways, patience, rows, options)
        if current != sent:
            return (yield from _scores_with_retries(gateways, patience, current, options))
    return results


def _scores_with_retries(
    gateways: Gateways, patience: Patience, rows: Sequence[Encoded], options: Options
) -> Steps[list[Results]]:
    results = {number: all_of(row, "invalid", row.problem) for number, row in enumerate(rows) if row.problem}
    waiting = [number for number in range(len(rows)) if number not in results]
    while waiting:
        try:
            found = yield from _scores_by_format(gateways, patience, [rows[number] for number in waiting], options)
        except UnavailableError:
            # no fallback reward covers a spent budget
            if waiting[0] in results and not patience.is_budget_spent:
                break  # the earlier results have the reason
            raise
        results.update(zip(waiting, found, strict=True))
        failure = first_passing(*found)
        waiting = [number for number in waiting if first_passing(results[number])]
        if failure is None or (patience.is_shared and len(waiting) < len(rows)):
            break
        pause = patience.pause(Again(str(failure.problem), code=failure.status))
        if pause is None:
            break
        log.warning("%d rows have no score yet (%s)", len(waiting), failure.problem)
        yield pause
    return [tuple(_explained(result, patience) for result in results[number]) for number in range(len(rows))]


def _explained(result: Result, patience: Patience) -> Result:
    """The last request of a call is too short for a proxy to cut it off, so its result says only that time ran out."""
    if result.status != "deadline_exceeded" or result.problem is None:
        return result
    return replace(result, problem=replace(result.problem, message=patience.explain(result.problem.message)))


def first_passing(*found: Results) -> Result | None:
    """Returns a result that has no score now, but may get one in a retry."""
    return next((result for results in found for result in results if result.status in PASSING), None)


def models(gateways: Gateways, patience: Patience) -> Steps[list[dict[str, Any]]]:
    """Lists the served models."""
    served = yield from request(gateways, patience, Query("/assay/v1/models"), lambda said: list(said["models"]))
    gateways.listing.update(copy.deepcopy(served))
    return served


def served_model(gateways: Gateways, patience: Patience, options: Options) -> Steps[ServedModel]:
    """Returns the properties of a call's model. The first call asks a gateway."""
    served = gateways.listing.models or (yield from models(gateways, patience))
    return ServedModel.find(served, {**gateways.options, **options}.get("model"))


def _for_judge(
    gateways: Gateways, patience: Patience, rows: Sequence[Encoded], options: Options
) -> Steps[Sequence[Encoded]]:
    """Adds the columns that the reward reads, and makes the problem of a rubric that of its row."""
    if not any(row.rubric_problem or row.unsent for row in rows):
        return rows
    model = yield from served_model(gateways, patience, options)
    if model.is_judge or model.number_columns:
        rows = [row.with_columns(model.columns, model.number_columns) for row in rows]
    if not model.is_judge:
        return rows
    return [replace(row, problem=row.rubric_problem) if row.rubric_problem else row for row in rows]


def _scores_by_format(
    gateways: Gateways, patience: Patience, rows: Sequence[Encoded], options: Options
) -> Steps[list[Results]]:
    """Sends adjacent rows with the same format together, because a request has only one."""
    results = []
    for policy_format, adjacent in itertools.groupby(rows, lambda row: row.tokenizer_format):
        declared = {"policy_format": policy_format} if policy_format else {}
        results += yield from _scores_once(gateways, patience, list(adjacent), {**options, **declared})
    return results


def _scores_once(
    gateways: Gateways, patience: Patience, rows: Sequence[Encoded], options: Options
) -> Steps[list[Results]]:
    """Sends rows in as many requests as the gateways' limits require."""
    body = _body(gateways, rows, options)
    merged = {**gateways.options, **options}
    headers = _headers(merged)
    read = functools.partial(_read, rows=rows, options=merged, warnings=gateways.warnings)
    if len(body) > READ_BY_ALL and gateways.largest is None:
        said = yield from request(gateways, patience, Query("/assay/v1/models"), dict)
        gateways.largest = int(said["largest_message"])
    if gateways.largest and len(body) > gateways.largest:
        why = f"{len(body)} bytes exceed the gateway's limit of {gateways.largest} for a request"
    else:
        query = Query("/assay/v1/score", body, headers, may_split=len(rows) > 1 and patience.progress is not None)
        sent_at = patience.clock()
        try:
            found = yield from request(gateways, patience, query, read)
        except TooManyRowsError as error:
            why = str(error)
        except RefusedError as error:
            if error.status != 413 and not (error.status == 429 and query.may_split):
                raise
            why = str(error)
        else:
            patience.record(found, sent_at)
            return found
    if len(rows) == 1:
        if smaller := rows[0].without_longest_response(Problem("too_long", "", why)):
            return (yield from _scores_once(gateways, patience, [smaller], options))
        return [all_of(rows[0], "invalid", Problem("too_large", "", why))]
    middle = len(rows) // 2
    first = yield from _scores_once(gateways, patience, rows[:middle], options)
    return first + (yield from _scores_once(gateways, patience, rows[middle:], options))


def tokens(gateways: Gateways, row: Encoded, options: Options) -> Steps[list[Tokenized]]:
    """Returns what the model reads of each conversation of a row."""
    patience = Patience(gateways.timeout)
    if row.unsent and gateways.listing.models:
        yield from models(gateways, patience)  # no digest in the answer would show a stale list
    [row] = yield from _for_judge(gateways, patience, [row], options)
    if row.problem:
        return [Tokenized("invalid", problem=row.problem)] * row.conversations

    def read(said: Mapping[str, Any]) -> list[Tokenized]:
        [item] = said["items"]
        results = list(map(Tokenized.read, item["results"]))
        if row.needs_judge and any(result.status in SCORED and not result.questions for result in results):
            raise _ignored_rubric(said)
        withheld = {index: Tokenized("too_long", problem=problem) for index, problem in row.withheld.items()}
        return [withheld.get(index, result) for index, result in enumerate(results)]

    body = _body(gateways, [row], options)
    return (yield from request(gateways, patience, Query("/assay/v1/tokenize", body), read))


def _headers(options: Options) -> dict[str, str]:
    headers = {"x-assay-probe": "1"} if options.get("is_evaluation") else {}
    if run := str(options.get("run", "")):
        headers["x-assay-run"] = urllib.parse.quote(run, errors="replace")
    return headers


def _body(gateways: Gateways, rows: Sequence[Encoded], options: Options) -> bytes:
    sent = {name: value for name, value in {**gateways.options, **options}.items() if name not in HEADER_OPTIONS}
    merged = json.dumps(sent, separators=(",", ":")).encode()
    return b'{"items":[%b],"options":%b}' % (b",".join(row.body for row in rows), merged)


def _read(
    said: Mapping[str, Any], rows: Sequence[Encoded], options: Options, warnings: RewardWarnings
) -> list[Results]:
    request_id = said.get("request_id", "")
    reader = said.get("reader_version", 0)
    origin = (request_id, said.get("reward_inputs"), said.get("reward_digest", ""), reader)
    warnings.update(said, options.get("run"))
    results = [tuple(Result.read(result, *origin) for result in item["results"]) for item in said["items"]]
    if len(results) != len(rows) or not all(results):
        raise ValueError("the rows of the response do not match those of the request")
    for row, each in zip(rows, results, strict=True):
        if row.needs_judge and any(result.ok and not result.criteria for result in each):
            raise _ignored_rubric(said)
        for result in each:
            warn_of_reading(result)

    missing = options.get("missing", "raise")
    return [discard_stand_ins(each, row.withheld, missing) for row, each in zip(rows, results, strict=True)]


def _ignored_rubric(said: Mapping[str, Any]) -> RefusedError:
    return RefusedError(
        "rubric: the model has ignored it, because it is no judge: "
        "serve a language model with --judge default, or leave the rubric out",
        status=200,
        code="unsupported",
        path="rubric",
        request_id=said.get("request_id", ""),
    )


def all_of(row: Encoded, status: str, problem: Problem | None) -> Results:
    """Returns the same failure for each conversation of a row."""
    return (Result(status, problem=problem),) * row.conversations


def request(gateways: Gateways, patience: Patience, query: Query, read: Callable[[Any], T]) -> Steps[T]:
    """Sends a request to one gateway after another until one responds, and parses the response with `read`.

    Without a body it is a GET request.

    Raises:
        RefusedError: a gateway refuses the request, and a retry would not help.
        UnavailableError: there is no response before the deadline.
    """
    request_id = uuid.uuid4().hex
    headers = {**gateways.headers, **query.headers, "x-request-id": request_id}
    if patience.progress:
        headers["x-assay-stall-timeout"] = f"{gateways.timeout:.3f}"
    tries = 0
    broken = 0
    usable_urls = set(gateways.urls)
    # the failures of this round that name a time to return
    refusals: list[Again] = []
    while True:
        url = gateways.url
        left = gateways.seconds_for(patience)
        # the gateway's deadline is earlier, so that it can still report the state of each conversation
        headers["x-assay-timeout"] = f"{left - min(1, left / 10):.3f}"
        sent_at = patience.clock()
        reply = yield Send(url, query.path, dict(headers), query.body, left, patience.progress)
        if isinstance(reply, Reply):
            gateways.warnings.update_budget(reply.headers)
            gateways.rate_limits |= _rate_limits(reply.headers)
        answer = _judge(without_key(url), reply, read)
        is_cut = _count_cut(answer, patience, sent_at, left)
        if not isinstance(answer, Again):
            gateways.has_answered = True
            return answer

        tries, broken = tries + 1, broken + answer.is_broken
        gateways.leave(url)
        failure = f"{without_key(url)}: {answer.why}"
        failure = patience.explain(failure) if is_cut else failure
        if isinstance(reply, Lost) and reply.is_setup_error and not gateways.has_answered:
            usable_urls.discard(url)
        if not usable_urls:
            advice = "check the URL's scheme (http or https), and `verify` and `cert` in `transport`"
            raise UnavailableError(f"{failure}; {advice}")
        if answer.after:
            refusals.append(replace(answer, why=failure))

        pause: Pause | None = Pause(0.0)
        if tries % len(gateways.urls) == 0:
            if query.may_split and _needs_more_time(answer, patience, sent_at):
                raise TooManyRowsError(failure)
            earliest = min(refusals, key=lambda refusal: refusal.after, default=answer)
            pause = patience.pause(earliest)
            if pause is None and refusals:
                raise UnavailableError(
                    f"{earliest.why} (a wait of {timedelta(seconds=round(earliest.after))} exceeds what is left "
                    f"of the timeout of {patience.seconds:g} s; request {request_id})"
                )
            if pause and patience.progress and not refusals:
                # the cluster would idle while all the requests that a proxy has cut off back off
                pause = Pause(max(pause.seconds - (patience.clock() - sent_at), SHORTEST_PAUSE))
            refusals.clear()
        if pause is None or broken == ANSWERS_AFTER_ERRORS or patience.left() <= 0:
            raise UnavailableError(
                f"no answer after {tries} tries in {patience.clock() - patience.started_at:.1f} s "
                f"(timeout {patience.seconds:g} s, request {request_id}); the last one: {failure}"
            )
        # a large step fills the queue by itself, and the watchdog reports that once
        level = logging.DEBUG if patience.progress and answer.code == "queue_full" else logging.WARNING
        log.log(level, "%s; trying %s in %.1f s", failure, without_key(gateways.url), pause.seconds)
        yield pause


def _rate_limits(headers: Mapping[str, str]) -> dict[str, int]:
    limits = {unit: headers.get(f"x-ratelimit-limit-{unit}", "") for unit in ("requests", "tokens")}
    return {unit: int(limit) for unit, limit in limits.items() if limit.isdecimal()}


def _needs_more_time(answer: Again, patience: Patience, sent_at: float) -> bool:
    """True if a request may never finish at its size, as at a gateway without a cache of scores."""
    is_refused = answer.code == "deadline_exceeded" and not answer.after
    is_long_call = patience.clock() - patience.started_at > patience.seconds
    return (is_refused or (_is_cut_off(answer, patience, sent_at) and is_long_call)) and patience.has_time()


def _count_cut(answer: object, patience: Patience, sent_at: float, timeout: float) -> bool:
    """Counts a request that a proxy may have ended before its timeout, and returns True for one."""
    seconds = patience.clock() - sent_at
    if seconds > 1.5 * patience.cut_seconds:
        # a proxy would have ended this request sooner
        patience.cuts = 0
    if not isinstance(answer, Again) or "ConnectTimeout" in answer.why:
        return False

    is_cut = seconds < timeout and _is_cut_off(answer, patience, sent_at)
    if is_cut:
        patience.cuts += 1
        patience.cut_seconds = seconds
    return is_cut


def _is_cut_off(answer: Again, patience: Patience, sent_at: float) -> bool:
    """True if a request has failed as it does at the timeout of a proxy."""
    return not answer.code and patience.clock() - sent_at > MIN_PROXY_TIMEOUT_SHARE * patience.seconds


def _judge(url: str, reply: Reply | Lost | None, read: Callable[[Any], T]) -> T | Again:
    """Returns the parsed response, or a reason to retry. Raises RefusedError for other errors."""
    if not isinstance(reply, Reply):
        return Again(reply.why if reply else "no answer")
    request_id = reply.headers.get("x-request-id", "")
    if reply.status == 200:
        try:
            said = json.loads(reply.body)
            return read({**said, "request_id": request_id} if request_id else said)
        except (AttributeError, KeyError, TypeError, ValueError) as error:
            # the route has become a part of the query, so the status page has answered
            advice = "remove the URL's query, and pass its options as arguments" if "?" in url else None
            return Again(f"this is no answer of Assay ({error!r}): {advice or _start_of(reply.body)}", is_broken=True)
    code, problem = _error(reply.body)
    after = _seconds(reply.headers.get("retry-after"))
    # Assay sends Retry-After if a retry can succeed
    never_fits = reply.status == 429 and after is None and code
    if reply.status == 500 or (reply.status in PASSING_STATUS and not never_fits):
        # the error's code does not tell a budget from a rate, but its delay does
        renewal = _seconds(reply.headers.get("x-assay-budget-reset-seconds")) or math.inf
        is_budget_spent = code == "limited" and (after or 0) >= renewal
        why = f"{reply.status}: {problem}"
        return Again(why, after or 0.0, reply.status == 500, reply.status, code, is_budget_spent)
    message = _explain(url, reply.status, problem)
    raise RefusedError(message, status=reply.status, code=code, path=problem.path, request_id=request_id)


def _explain(url: str, status: int, problem: Problem) -> str:
    """Returns the message of a refusal, in the client's terms where the gateway's would mislead."""
    if status in (404, 405) and not problem.code and not problem.path:
        origin = "/".join(url.split("/")[:3])
        advice = f"leave out the path, as in {origin}" if origin != url else "check the host and the port"
        return f"{url} is not the address of a gateway ({status}): {advice}"
    return str(problem)


def _error(body: bytes) -> tuple[str, Problem]:
    """Parses an error response, which may come from a proxy. Returns the code and the problem."""
    try:
        error = json.loads(body)["error"]
        return error["code"], Problem(error["code"], error["path"], error["message"])
    except (KeyError, TypeError, ValueError):
        return "", Problem("", "", _start_of(body))


def _start_of(body: bytes) -> str:
    return repr(body[:120].decode(errors="replace"))


def _seconds(text: str | None) -> float | None:
    """Parses `Retry-After` in seconds. Proxies may send a date instead, which only means that a retry makes sense."""
    try:
        return None if text is None else max(float(text), 0.0)
    except ValueError:
        return 0.0
