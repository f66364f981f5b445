"""The part that all adapters for trainers share: their options, missing scores, and changes of the weights."""

from __future__ import annotations

import functools
import json
import logging
import math
import os
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, Literal, TypeAlias

from . import server
from .client import Client
from .results import Fingerprints, Result
from .rows import TEMPLATE_FIELDS, Row, is_missing, to_json
from .stream import BYTES, CONVERSATIONS

log = logging.getLogger("assay_reward")

Target: TypeAlias = str | os.PathLike[str] | Sequence[str] | None
"""The address of a gateway, several addresses, or a model to serve."""
Missing: TypeAlias = Literal["raise", "none"] | float

OPTIONS = server.CLIENT_OPTIONS | {"url", "missing", *TEMPLATE_FIELDS}

_by_options: dict[str, Rewards] = {}
_by_options_lock = threading.Lock()


class Rewards:
    """Scores the rollouts of one training run."""

    def __init__(self, options: Mapping[str, Any], *, takes_none: bool = False) -> None:
        """Connects to the gateway, or starts a server.

        Args:
            options: `url`, `missing`, fields for the template, options of `Client`, and for a model those of `serve`.
                They take precedence over those in `ASSAY_OPTIONS`.
            takes_none: the trainer accepts None as a reward.
        """
        options = with_defaults(options)
        self._missing = options.pop("missing", "raise")
        _check_missing(self._missing, takes_none)
        fields = {name: options.pop(name) for name in TEMPLATE_FIELDS if name in options}
        self._fields = fields | ({"tools": tool_schemas(fields["tools"])} if "tools" in fields else {})
        self._fingerprints = Fingerprints(mixed=options.get("mixed_fingerprints", False))

        url = options.pop("url", None)
        if server.is_model(url):
            self.model = options.get("model") or options.get("name") or server.model_name(url)
            self.client = server.serve_with(url, options)
        else:
            self.model = options.get("model")
            self.client = Client(url, **options)
        self.async_client = self.client._as_async()

    @classmethod
    def cached(cls, arguments: Mapping[str, Any], **defaults: Any) -> Rewards:
        """Returns the same object for the same options, for adapters that are plain functions.

        Their trainers call them in several workers, which share a server. Arguments that are not options are left out
        with a warning, unless they can be flags of a server.
        """
        options = defaults | with_defaults(arguments)
        if server.is_model(options.get("url")):
            options.setdefault("shared", True)
        else:
            for name in options.keys() - OPTIONS:
                _warn_of_unknown_option(name)
                del options[name]

        key = repr([sorted(options.items()), os.environ.get("ASSAY_URL")])
        with _by_options_lock:
            if key not in _by_options:
                _by_options[key] = cls(options)
            return _by_options[key]

    def results(self, rows: Iterable[Row]) -> list[Result]:
        """Scores rows of one conversation each."""
        answers = self.client.score_many(self._groups(rows))
        return self._checked([result for answer in answers for result in answer.results])

    async def results_async(self, rows: Iterable[Row]) -> list[Result]:
        """See `results`."""
        answers = self.async_client.score_many(self._groups(rows))
        return self._checked([result async for answer in answers for result in answer.results])

    def reward(self, result: Result) -> Any:
        """Returns the score, or what `missing` says. Raises MissingScoreError if that is `raise`."""
        if result.ok or self._missing == "raise":
            return result.score
        return None if self._missing == "none" else float(self._missing)

    def of_all(self, rows: Iterable[Row]) -> list[Any]:
        """Returns the reward of each row."""
        return [self.reward(result) for result in self.results(rows)]

    async def of_one(self, row: Row) -> float:
        """Returns the reward of a row."""
        [result] = await self.results_async([row])
        return float(self.reward(result))

    def _groups(self, rows: Iterable[Row]) -> list[Row]:
        """Joins neighbours with the same prompt, so that the gateway's statistics see the groups of the trainer."""
        requests: list[Row] = []
        last_prompt = ""
        responses: list[Any] = []
        size = 0
        for given in rows:
            row = {**given, **self._fields}
            group = _as_group(row)
            prompt = prompt_key(group) if "responses" in group else ""
            # the client cannot split a row that is too large for a request
            has_room = len(responses) < CONVERSATIONS and size < BYTES
            if prompt and prompt == last_prompt and has_room:
                responses += group["responses"]
                size += _size(group["responses"])
                requests[-1] = {**group, "responses": responses}
            else:
                requests.append(row)
                last_prompt = prompt
                responses = list(group.get("responses", ()))
                size = _size(responses)
        return requests

    def _checked(self, results: list[Result]) -> list[Result]:
        before = set(self._fingerprints.seen)
        self._fingerprints.check(results)
        if len(self._fingerprints.seen) > max(len(before), 1):
            new = " and ".join(sorted(self._fingerprints.seen - before))
            log.warning("rewards now come from other weights or hardware, with the fingerprint %s", new)
        return results


def with_defaults(options: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options that are set, over those of `ASSAY_OPTIONS`."""
    text = os.environ.get("ASSAY_OPTIONS") or "{}"
    try:
        defaults = json.loads(text)
    except ValueError:
        defaults = None
    if not isinstance(defaults, dict):
        raise ValueError('ASSAY_OPTIONS is not a JSON object: write it like {"truncation": "left"}')

    merged = {name: value for name, value in [*defaults.items(), *options.items()] if value is not None}
    # without a gateway, `model` can only mean one to serve
    if not merged.get("url") and not os.environ.get("ASSAY_URL") and server.is_model(merged.get("model")):
        merged["url"] = merged.pop("model")
    return merged


def template_fields(columns: Mapping[str, Any], index: int | None = None) -> dict[str, Any]:
    """Returns the fields for the template among the columns of a row, or of row `index` of a batch."""
    present = {name: columns[name] for name in TEMPLATE_FIELDS if columns.get(name) is not None}
    fields = present if index is None else {name: column[index] for name, column in present.items()}
    return {name: value for name, value in fields.items() if not is_missing(value)}


def tool_schemas(tools: Any) -> Any:
    """Replaces functions by their JSON schemas, as transformers does for a chat template."""
    if not isinstance(tools, (list, tuple)) or not any(map(callable, tools)):
        return tools
    from transformers.utils import get_json_schema  # noqa: PLC0415 - only trainers with such tools have it

    schema: Callable[[Any], Any] = get_json_schema
    return [schema(tool) if callable(tool) else tool for tool in tools]


def prompt_key(row: Row) -> str:
    """Returns a text that identifies all of a row but its responses; empty if the row cannot be sent."""
    try:
        return to_json({name: value for name, value in row.items() if name != "responses"})
    except (TypeError, ValueError, RecursionError):
        return ""


def _as_group(row: Row) -> Row:
    """Rewrites a conversation that ends with a plain answer as a prompt with one response."""
    messages = row.get("messages")
    if not isinstance(messages, list) or len(messages) < 2:
        return row
    *prompt, last = messages
    text = last.get("content") if isinstance(last, dict) else None
    if not isinstance(text, str) or last != {"role": "assistant", "content": text}:
        return row
    return {"prompt": prompt, "responses": [text]} | {name: row[name] for name in row if name != "messages"}


def _size(responses: Iterable[object]) -> int:
    return sum(len(str(response)) for response in responses)


@functools.cache
def _warn_of_unknown_option(name: str) -> None:
    log.warning("ignoring %s: the options are %s", name, ", ".join(sorted(OPTIONS)))


def _check_missing(missing: object, takes_none: bool) -> None:
    is_number = isinstance(missing, (int, float)) and not isinstance(missing, bool) and math.isfinite(missing)
    if missing == "none" and not takes_none:
        raise ValueError("missing is 'none', but this trainer needs a number: pass 'raise', or the reward to use")
    if not is_number and missing not in ("raise", "none"):
        raise ValueError(f"missing is {missing!r}, but must be 'raise', 'none' or a number")
