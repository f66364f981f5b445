"""The code that the reward functions of all trainers share: options, missing scores, and changes of the weights.

Each trainer's reward function takes the *common trainer options*: the options of `Client`, and the options below.
To set defaults for any of them, put a JSON object into the environment variable `ASSAY_OPTIONS`.

- `url`: the gateway's address, by default `ASSAY_URL`. If you pass a reward file, a model's folder or `owner/name`
  instead, the reward function starts a server, and also takes the options of `serve`.
- `judge`: the judge to serve, if the reward function starts a server. To use a judge that a gateway already serves,
  pass the judge's name as `model`.
- `missing`: the fallback reward for a completion that has no score after all retries: a number, or "lowest". Each
  reason for a fallback is logged once. The default, "raise", raises `MissingScoreError` instead. A mistake in a prompt,
  a rubric or the options always raises that error.
- `on_outage`: what to do if the server fails to compute a score. "raise" raises an error, and "substitute" uses the
  fallback reward. The default is "raise", unless `missing` is "none". An outage always raises an error if `missing` is
  "raise" or "lowest", or comes from a reward file.
- `rubric`: the criteria of a judge for all rows. By default the judge reads the data's column `rubric`.
- `rubric_column`: the column to read rubrics from, or a path such as `reward_model.rubrics`. It is an error if the data
  lacks that column. With "", no column is read.
- `tools`, `documents`, `chat_template_kwargs`: values for the template. They replace the data's columns of these names,
  which TRL, ms-swift, AReaL and verl (in `extra_info`) pass on.
"""

from __future__ import annotations

import contextlib
import functools
import json
import logging
import os
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, TypeAlias

from . import coalescing, server
from .arrow import without_added_nulls
from .client import Client
from .column_names import RUBRIC_HOLDERS
from .columns import (
    HISTORY_FIELDS,
    JUDGE_FIELDS,
    MEDIA_FIELDS,
    SYSTEM_FIELDS,
    TEMPLATE_FIELDS,
    UNREAD_RUBRIC_FIELDS,
    WEIGHT_FIELDS,
    column_at,
    find_column,
    finite_number,
    media_flags,
    rubric_columns,
    select,
    unplaced_context,
)
from .credentials import without_key
from .errors import AssayError
from .findings import Findings, findings_of
from .groups import Batching, Group, ServedModel, check_whole, join
from .options import call_options
from .results import PASSING, Fingerprints, Result
from .rows import Row, encode, placeholders
from .stream import BYTES, CONVERSATIONS, Scored
from .substitutes import OWN_SCORES, Substitutes, without_fallback_score

log = logging.getLogger("assay_reward")

MIN_CALLS = 16
# the conversations and the tokens of a full call, by their names in the headers of rate limits
CALL_COSTS = {"requests": CONVERSATIONS, "tokens": BYTES // 4}
Target: TypeAlias = str | os.PathLike[str] | Sequence[str] | None
"""The address of a gateway, several addresses, or a model to serve."""

# columns of the data that go to the gateway, and the options that replace them
ROW_FIELDS = (*TEMPLATE_FIELDS, "rubric")
OPTIONS = server.CLIENT_OPTIONS | {"url", "missing", "on_outage", "rubric_column", *ROW_FIELDS}
ONE_PROCESS = Batching()
# the key of a function in a row that returns any of its columns, until it is known which ones the model reads
COLUMN_SOURCE = "_column_source"
MAX_LISTING_SECONDS = 1.0

_by_options: dict[str, Rewards] = {}
_by_options_lock = threading.Lock()


class Rewards:
    """Scores the rollouts of one training run."""

    def __init__(self, options: Mapping[str, Any], *, takes_none: bool = False) -> None:
        """Connects to the gateway, or starts a server.

        Args:
            options: `url`, `missing`, `rubric`, `rubric_column`, fields for the template, options of `Client`, and for
                a model those of `serve`. They take precedence over those in `ASSAY_OPTIONS`.
            takes_none: the trainer accepts None as a reward.
        """
        options = with_defaults(options)
        self._substitutes = Substitutes(
            options.pop("missing", "raise"), options.pop("on_outage", None), takes_none=takes_none
        )
        self._policy_format: str | None = options.get("policy_format")
        self._rubric_column: str | None = options.pop("rubric_column", None)
        fields = {name: options.pop(name) for name in ROW_FIELDS if name in options}
        self._fields = fields | ({"tools": tool_schemas(fields["tools"])} if "tools" in fields else {})
        self._findings = Findings()
        self._fingerprints = Fingerprints(mixed=options.get("mixed_fingerprints", False))

        url = options.pop("url", None)
        if server.is_model(url):
            self.model = options.get("model") or options.get("name") or server.model_name(url)
            self.client = server.serve_with(url, options)
            if options.get("progress", True):
                server.announce_page(self.client)
        else:
            _check_no_judge(options)
            self.model = options.get("model")
            self.client = Client(url, **options)
            _warn_of_different_models(self.client.urls, options)
        self.client._gateways.is_for_trainer = True
        self.async_client = self.client._as_async()
        self._served: ServedModel | None = None
        self._listed: object = None
        self._logged_parts: tuple[str, ...] = ()

    @classmethod
    def cached(cls, arguments: Mapping[str, Any], **defaults: Any) -> Rewards:
        """Returns the same object for the same options, for reward functions that keep no state.

        Their trainers call them in several workers, which share a server. Arguments that are not options are left out
        with a warning, unless they can be flags of a server.
        """
        options = defaults | with_defaults(arguments)
        if server.is_model(options.get("url")):
            options.setdefault("shared", True)
        else:
            _check_no_judge(options)
            for name in options.keys() - OPTIONS:
                _warn_of_unknown_option(name)
                del options[name]

        key = repr([sorted(options.items()), os.environ.get("ASSAY_URL")])
        with _by_options_lock:
            if key not in _by_options:
                _by_options[key] = cls(options)
            return _by_options[key]

    @property
    def served(self) -> ServedModel:
        """The properties of the model. The first call asks the gateway."""
        listed = self.client._gateways.listing.models
        if self._served is None or listed is not self._listed:
            served = ServedModel.find(self.client.models() if listed is None else listed, self.model)
            # a new conflict with the caller's value must not end a training that is under way
            if self._served is None or not self._substitutes.is_set_by_caller:
                self._substitutes.follow_reward_file(served)
            if self._served is None:
                # verl takes the keys of a step from its first rollout, so a restart must not change them
                self._logged_parts = served.parts
            else:
                # the trainer still has its verifier for a column that a restart has removed
                columns = dict.fromkeys(self._served.number_columns + served.number_columns)
                removed = frozenset(columns).difference(served.number_columns)
                served = replace(served, number_columns=tuple(columns), removed_columns=removed)
            self._served = served
            self._listed = listed
        return self._served

    async def fetch_served(self) -> None:
        """Asks the gateway for `served`, which would otherwise block the event loop."""
        # both clients share the list
        if self.client._gateways.listing.models is None:
            await coalescing.models(self.async_client)

    def policy_format(self, call: Mapping[str, Any]) -> str | None:
        """Returns the format that a call, the options or the server declare. The user's "auto" counts too."""
        of_server = None if self.served.policy_format == "auto" else self.served.policy_format
        return call_options(call).get("policy_format") or self._policy_format or of_server

    def is_rubric_column(self, name: str) -> bool:
        """True for the columns that may have the rubric or its weights."""
        path = self._rubric_column or ""
        return name in (path, path.partition(".")[0]) or name.lower() in (*JUDGE_FIELDS, *RUBRIC_HOLDERS)

    def row_fields(self, columns: Mapping[str, Any], index: int | None = None) -> dict[str, Any]:
        """Returns the columns that are sent beside the conversation: of a row, or of row `index` of a batch."""
        source = {COLUMN_SOURCE: functools.partial(_column, columns, index)}
        if index is not None:
            others = columns.keys() & {*TEMPLATE_FIELDS, *MEDIA_FIELDS, *SYSTEM_FIELDS, *HISTORY_FIELDS}
            names = [*filter(self.is_rubric_column, columns), *others]
            columns = {name: None if columns[name] is None else columns[name][index] for name in names}
        unread = media_flags(columns) | unplaced_context(columns)
        return without_added_nulls(select(columns, TEMPLATE_FIELDS)) | unread | self._rubric_fields(columns) | source

    def _rubric_fields(self, columns: Mapping[str, Any]) -> dict[str, Any]:
        if self._rubric_column is None:
            return rubric_columns(columns) | select(columns, UNREAD_RUBRIC_FIELDS)
        if not self._rubric_column:
            return {}
        try:
            rubric = column_at(columns, self._rubric_column)
        except KeyError:
            raise ValueError(
                f"rubric_column is {self._rubric_column!r}, but the trainer has passed no such column: "
                "correct the name, or add the column to the data"
            ) from None
        return rubric_columns({"rubric": rubric, **select(columns, WEIGHT_FIELDS)})

    def used_columns(self, row: Row) -> Row:
        """Returns a row without its rubric, unless the model is a judge."""
        row = self._with_judge_columns(row)
        return {name: row[name] for name in row if self.served.is_judge or name not in JUDGE_FIELDS}

    def _with_judge_columns(self, row: Row) -> Row:
        """Replaces the source of a row's columns by those that fill the placeholders of a judge."""
        row = dict(row)
        source = row.pop(COLUMN_SOURCE, None)
        names = self.served.columns | placeholders(self._fields.get("rubric", row.get("rubric")))
        if source and names and self.served.is_judge:
            row["metadata"] = {name: source(name) for name in sorted(names)}
        return row

    def results(self, rows: Sequence[Row], batching: Batching = ONE_PROCESS, **options: Any) -> list[Result]:
        """Scores rows of one conversation each, with the options of a call."""
        served = self.served
        groups = self._groups(rows, batching)
        for retry in ({}, OWN_SCORES):
            answers = self.client.score_many([group.row for group in groups], **self._arguments() | retry, **options)
            with contextlib.closing(answers):
                results = self._in_order(groups, list(map(self._check_outage, answers)), batching)
            if not self._substitutes.needs_own_scores(results):
                break
        # the answers may have shown that the reward now reads other columns
        return results if served == self.served else self.results(rows, batching, **options)

    async def results_async(
        self, rows: Sequence[Row], batching: Batching = ONE_PROCESS, **options: Any
    ) -> list[Result]:
        """See `results`."""
        await self.fetch_served()
        served = self.served
        groups = self._groups(rows, batching)
        for retry in ({}, OWN_SCORES):
            arguments = self._arguments() | retry
            answers = self.async_client.score_many([group.row for group in groups], **arguments, **options)
            async with contextlib.aclosing(answers):
                results = self._in_order(groups, [self._check_outage(answer) async for answer in answers], batching)
            if not self._substitutes.needs_own_scores(results):
                break
        return results if served == self.served else await self.results_async(rows, batching, **options)

    def of_results(self, rows: Sequence[Row], results: Sequence[Result], unverifiable: int = 0) -> list[Any]:
        """Returns the scores, or what `missing` says. Raises MissingScoreError for a failure that it does not cover."""
        rewards = self._substitutes.rewards(rows, results, self.served)
        self._findings.count(results, self._substitutes.number, unverifiable)
        return rewards

    def observe_findings(self, results: Sequence[Result]) -> dict[str, list[float]]:
        """Returns for each finding of the run which of these results have it."""
        found = [findings_of(result, self._substitutes.number) for result in results]
        names = sorted(set(self._findings.counts).union(*found))
        return {name: [name in of_result for of_result in found] for name in names}

    def of_all(self, rows: Sequence[Row], batching: Batching = ONE_PROCESS, **options: Any) -> list[Any]:
        """Returns the reward of each row."""
        return self.of_results(rows, self.results(rows, batching, **options))

    async def of_one(self, row: Row, **options: Any) -> float:
        """Returns the reward of a row. Concurrent calls share requests."""
        reward, _ = await self.of_one_with_parts(row, **options)
        return reward

    async def of_one_with_parts(self, row: Row, **options: Any) -> tuple[float, dict[str, float]]:
        """Returns the reward of a row, and its `part_logs`."""
        await self.fetch_served()
        served = self.served
        group = Group(self._completed(row), [0]).with_numbers([self._numbers(row)])
        encoded = encode(group.row, self._fields.get("rubric"))
        results = await coalescing.score(
            self.async_client, encoded, self._substitutes.call_options(self.served) | options
        )
        if self._substitutes.needs_own_scores(results):
            results = await coalescing.score(self.async_client, encoded, OWN_SCORES | options)
        if served != self.served:
            return await self.of_one_with_parts(row, **options)
        check_whole(group, results, self.served, ONE_PROCESS)
        [reward] = self.of_results([row], self._checked(list(results)))
        return float(reward), self.part_logs(results[0], float(reward))

    def of_all_with_parts(self, rows: Sequence[Row]) -> list[tuple[float, dict[str, float]]]:
        """Returns the reward of each row, and its `part_logs`."""
        results = self.results(rows)
        rewards = map(float, self.of_results(rows, results))
        return [(reward, self.part_logs(result, reward)) for result, reward in zip(results, rewards, strict=True)]

    def part_logs(self, result: Result, reward: float) -> dict[str, float]:
        """Returns the score of each part, or else the substitute: trainers need all keys for each sample."""
        scores = {name: result.part_scores.get(name) for name in self._logged_parts}
        return {f"part_{name}": reward if score is None else score for name, score in scores.items()}

    def _arguments(self) -> dict[str, Any]:
        options = self._substitutes.call_options(self.served)
        return {"calls": self._calls(), "rubric": self._fields.get("rubric"), **options}

    def _calls(self) -> int:
        """Returns the number of concurrent calls. Only the backlog limits it, unless the API key has a rate.

        A gateway keeps the turn of each refused call, so a restarted trainer would wait for all those of the last one.
        """
        of_rates = [limit // CALL_COSTS[unit] for unit, limit in self.client._gateways.rate_limits.items()]
        return max(MIN_CALLS, min([self.client._max_requests, *of_rates]))

    def _groups(self, rows: Sequence[Row], batching: Batching) -> list[Group]:
        """Joins the responses to each prompt, so that the gateway sees the groups of the trainer."""
        numbers = list(map(self._numbers, rows))
        return [group.with_numbers(numbers) for group in join(map(self._completed, rows), self.served, batching)]

    def _numbers(self, row: Row) -> Row:
        """Returns the numbers that the reward reads beside a response."""
        source = row.get(COLUMN_SOURCE) or row.get
        return {name: finite_number(source(name)) for name in self.served.number_columns}

    def _completed(self, row: Row) -> Row:
        return {**self._with_judge_columns(row), **self._fields}

    def _check_outage(self, answer: Scored) -> Scored:
        """Ends a step that cannot succeed, before its later rows wait for another timeout."""
        for result in answer.results:
            if result.status in PASSING:
                self._substitutes.check_covered(answer.row, result, self.served)
        return answer

    def _in_order(self, groups: Sequence[Group], answers: Sequence[Scored], batching: Batching) -> list[Result]:
        """Returns the results in the order of the rollouts."""
        results: dict[int, Result] = {}
        for group, answer in zip(groups, answers, strict=True):
            check_whole(group, answer.results, self.served, batching)
            results.update(zip(group.indices, answer.results, strict=True))
        return self._checked([results[index] for index in sorted(results)])

    def _checked(self, results: list[Result]) -> list[Result]:
        before = set(self._fingerprints.seen)
        self._fingerprints.check(results)
        if len(self._fingerprints.seen) > max(len(before), 1):
            new = " and ".join(sorted(self._fingerprints.seen - before))
            log.warning("rewards now come from other weights or hardware, with the fingerprint %s", new)
        return list(map(without_fallback_score, results))


def with_defaults(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that are set, over those of `ASSAY_OPTIONS`."""
    text = os.environ.get("ASSAY_OPTIONS")
    try:
        defaults = json.loads(text) if text else {}
    except ValueError:
        defaults = None
    if not isinstance(defaults, dict):
        raise ValueError('ASSAY_OPTIONS is not a JSON object: write it like {"truncation": "left"}')

    merged = {name: value for name, value in [*defaults.items(), *options.items()] if value is not None}
    # without a gateway, `model` can only mean one to serve
    if not merged.get("url") and not os.environ.get("ASSAY_URL") and server.is_model(merged.get("model")):
        merged["url"] = merged.pop("model")
    return merged


def is_distributed() -> bool:
    """True in one of several processes of a training."""
    return os.getenv("WORLD_SIZE", "1") != "1"


def tool_schemas(tools: Any) -> Any:
    """Replaces functions by their JSON schemas, as transformers does for a chat template."""
    if not isinstance(tools, (list, tuple)) or not any(map(callable, tools)):
        return tools
    from transformers.utils import get_json_schema  # noqa: PLC0415 - only trainers with such tools have it

    schema: Callable[[Any], Any] = get_json_schema
    return [schema(tool) if callable(tool) else tool for tool in tools]


@functools.cache
def _warn_of_unknown_option(name: str) -> None:
    log.warning("ignoring %s: the options are %s", name, ", ".join(sorted(OPTIONS)))


def _warn_of_different_models(urls: Sequence[str], options: Mapping[str, Any]) -> None:
    if len(urls) < 2:
        return
    served = []
    for url in urls:
        with contextlib.suppress(AssayError), Client(url, **{**options, "timeout": MAX_LISTING_SECONDS}) as client:
            served.append({(model["name"], model.get("judge")) for model in client.models()})
    if served and not set.intersection(*served):
        log.warning(
            "%s serve different models, but a list of addresses is failover, not a sum: one of them gives each reward; "
            "serve them as the parts of one reward, or create a reward function for each",
            " and ".join(map(without_key, urls)),
        )


def _column(columns: Mapping[str, Any], index: int | None, name: str) -> Any:
    """Returns a column of a row, or of row `index` of a batch."""
    if index is not None:
        columns = {key: columns[key][index] for key in (name, *RUBRIC_HOLDERS) if columns.get(key) is not None}
    return find_column(columns, name)


def _check_no_judge(options: Mapping[str, Any]) -> None:
    if "judge" in options:
        raise TypeError(
            "judge is for a model that the reward function serves itself, not for a gateway: "
            "name a judge that the gateway serves with model=, or pass a model in place of the address"
        )
