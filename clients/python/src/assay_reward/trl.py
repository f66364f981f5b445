"""Reward functions for TRL's trainers (GRPO, RLOO): `GRPOTrainer(reward_funcs=RewardFunction(model_or_url), ...)`."""

from __future__ import annotations

import inspect
import itertools
import json
import math
import os
import re
import sys
import weakref
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

from .arrow import without_added_nulls
from .columns import finite_number
from .findings import UNVERIFIABLE
from .groups import Batching, prompt_key, rollout_row
from .metrics import Metrics, Rollout, observe_labels, observe_parts
from .options import call_options
from .policy import Policy
from .results import Result
from .rewards import Rewards, Target, is_distributed, with_defaults
from .rows import TOKENIZER_FORMAT, Messages, Row
from .substitutes import Missing
from .trl_numbers import NumberFunctions, Numbers, unverifiable
from .trl_text import as_generated
from .trl_tools import rollout_loop_as_trainer, tools_of_rollout_loop, tools_of_trainer

Texts = Sequence[str] | Sequence[Messages]
Function = TypeVar("Function", bound="_Function")

# any equal reward gives a group no advantage
UNVERIFIABLE_REWARD = 0.0

_functions: weakref.WeakSet[_Function] = weakref.WeakSet()


@dataclass(frozen=True, slots=True)
class _Batch:
    """One call of the trainer."""

    prompts: Texts
    completions: Texts
    arguments: Mapping[str, Any]
    fields: list[Row]
    scored: list[int]
    """The indices of the completions that are sent."""
    rows: list[Row]
    """Their rows."""


class _Function:
    """The common base of both reward functions."""

    def __init__(
        self,
        url: Target = None,
        *,
        missing: Missing = "raise",
        name: str | None = None,
        rubric_column: str | None = None,
        numbers: NumberFunctions | None = None,
        **options: Any,
    ) -> None:
        """Creates a function for `reward_funcs`.

        Args:
            url: the gateway's address, or a list of addresses; by default `ASSAY_URL`. If you pass a model instead (a
                reward file, a folder, or owner/name on the hub), the function starts a server, as `serve` does.
            missing: what to do if a completion has no score after all retries. "raise" ends the training. "none"
                returns None as the reward, and TRL continues. When TRL adds up several rewards, None counts as 0. A
                number is used as the reward. With "lowest", a completion that the model cannot score gets the lowest
                reward of its rubric or group. An invalid prompt, rubric or option always ends the training.
            name: the name in the trainer's logs. The default is the model's name, or `assay` if you name no model. If a
                reward function with different arguments already uses that default, a number is appended, as in
                `assay_2`.
            rubric_column: the data set's column with the rubrics for a judge; by default `rubric`. With "", none is
                read.
            numbers: functions that compute the numbers for the reward's parts and checks, keyed by the `column` in the
                reward file. Each function takes the arguments of a TRL reward function, and returns a number for each
                completion. If a part's function returns None for a whole group, every completion in that group gets the
                reward 0.
            options: options of `Client` (`model`, `truncation`, `system_message`, ...). If `url` is a model, the
                options of `serve` work too. `tools`, `documents` and `chat_template_kwargs` override the values from
                the data set and the trainer. `rubric` overrides the data set's rubrics.
        """
        self._numbers = Numbers(numbers or {})
        # the default leaves the choice to ASSAY_OPTIONS
        options |= {"url": url, "missing": None if missing == "raise" else missing, "rubric_column": rubric_column}
        self._rewards = Rewards(options, takes_none=True)
        self._metrics = Metrics()
        self._arguments = repr([type(self), name, sorted(with_defaults(options).items()), os.getenv("ASSAY_URL")])
        self.__name__: str = name or _default_name(self._rewards.model or "assay", self._arguments)
        _functions.add(self)

    @property
    def url(self) -> str:
        """The address of the gateway in use. Open it in a browser to see the status page."""
        return self._rewards.client.url

    def close(self) -> None:
        """Ends the server, if this function has started one."""
        self._rewards.client.close()
        _functions.discard(self)

    def __enter__(self: Function) -> Function:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _prepare(self, prompts: Texts, completions: Texts, arguments: dict[str, Any]) -> _Batch:
        arguments |= self._number_columns(prompts, completions, arguments)
        fields = _row_fields(self, arguments, len(prompts))
        rows = self._rows(prompts, completions, fields, arguments)

        required = self._rewards.served.required_columns
        columns = {name: arguments[name] for name in required if arguments.get(name) is not None}
        skipped = unverifiable(prompts, columns, _batching(arguments).group_size)
        scored = [index for index in range(len(rows)) if index not in skipped]
        return _Batch(prompts, completions, arguments, fields, scored, [rows[index] for index in scored])

    def _finish(self, batch: _Batch, results: Sequence[Result]) -> list[float | None]:
        """Logs a call, and returns its rewards."""
        rollouts = []
        for index, result in zip(batch.scored, results, strict=True):
            prompt = prompt_key({"prompt": batch.prompts[index], **self._rewards.used_columns(batch.fields[index])})
            response = batch.completions[index]
            rollouts.append(Rollout(prompt, _identity(response), _length(response), result))
        skipped = len(batch.prompts) - len(rollouts)
        self._log(batch.arguments, rollouts, skipped)

        rewards = dict(zip(batch.scored, self._rewards.of_results(batch.rows, results, skipped), strict=True))
        return [rewards.get(index, UNVERIFIABLE_REWARD) for index in range(len(batch.prompts))]

    def _number_columns(self, prompts: Texts, completions: Texts, arguments: Mapping[str, Any]) -> dict[str, Any]:
        if not self._numbers.functions:
            return {}
        return self._numbers.columns(
            self._rewards.served, {"prompts": prompts, "completions": completions, **arguments}
        )

    def _rows(self, prompts: Texts, completions: Texts, fields: list[Row], arguments: Mapping[str, Any]) -> list[Row]:
        # the prompts come from the data set, and the nulls of a completion from the policy
        prompts = without_added_nulls({"prompts": list(prompts)})["prompts"]
        served = self._rewards.served
        # a format of the caller takes the place of the server's policy
        served = replace(served, policy_format=self._rewards.policy_format(arguments) or "auto")
        trainer = _trainer(arguments) or rollout_loop_as_trainer(self)
        completions = as_generated(prompts, completions, trainer, served, arguments)
        rows: list[Row] = [{**row, **own} for row, own in zip(conversations(prompts, completions), fields, strict=True)]
        return self._with_format(rows, arguments)

    def _with_format(self, rows: list[Row], arguments: Mapping[str, Any]) -> list[Row]:
        """Adds the format of the trainer's tokenizer, unless one is declared."""
        trainer = _trainer(arguments)
        # the completions of a custom rollout may be episodes of several turns
        if getattr(trainer, "rollout_func", None) or not hasattr(trainer, "processing_class"):
            return rows
        if self._rewards.policy_format(arguments):
            return rows

        policy = Policy(trainer.processing_class)
        return [{**row, TOKENIZER_FORMAT: policy.format_for(row.get("prompt"))} for row in rows]

    def _log(self, arguments: Mapping[str, Any], rollouts: Sequence[Rollout], skipped: int) -> None:
        log_metric: Callable[[str, float], None] | None = arguments.get("log_metric")
        if log_metric is None:
            return
        figures = self._metrics.observe(rollouts) | observe_parts(self._rewards.served.parts, rollouts)
        for name in self._numbers.functions:
            figures[f"numbers/{name}"] = [
                number for number in map(finite_number, arguments[name]) if number is not None
            ]
        if self._rewards.served.is_judge:
            figures |= observe_labels(rollouts)
        # the processes have different rubrics and findings
        if not _needs_all_metrics():
            figures |= self._metrics.observe_criteria(rollouts)
            figures |= self._rewards.observe_findings([rollout.result for rollout in rollouts])
        if self._rewards.served.required_columns:
            figures[UNVERIFIABLE] = [1.0] * skipped + [0.0] * len(rollouts)

        for figure, values in figures.items():
            for value in values or ([math.nan] if _needs_all_metrics() else []):
                log_metric(f"{self.__name__}/{figure}", float(value))


class RewardFunction(_Function):
    """Returns the rewards of completions: one raw logit for each, or the reward of a judge."""

    def __call__(self, prompts: Texts, completions: Texts, **arguments: Any) -> list[float | None]:
        """Returns a reward for each completion."""
        batch = self._prepare(prompts, completions, arguments)
        results = self._rewards.results(batch.rows, _batching(arguments), **_options(arguments))
        return self._finish(batch, results)


class AsyncRewardFunction(_Function):
    """`RewardFunction` as a coroutine. It runs concurrently with other asynchronous reward functions."""

    async def __call__(self, prompts: Texts, completions: Texts, **arguments: Any) -> list[float | None]:
        """Returns a reward for each completion."""
        await self._rewards.fetch_served()
        batch = self._prepare(prompts, completions, arguments)
        results = await self._rewards.results_async(batch.rows, _batching(arguments), **_options(arguments))
        return self._finish(batch, results)


# TRL before 1.14 requires this mark, which needs Python 3.12
if mark := getattr(inspect, "markcoroutinefunction", None):
    mark(AsyncRewardFunction)


def conversations(prompts: Texts, completions: Texts) -> list[Row]:
    """Returns a row for each completion. The gateway turns texts into messages."""
    rows: list[Row] = []
    for prompt, completion in zip(prompts, completions, strict=True):
        if isinstance(prompt, str) or isinstance(completion, str):
            rows.append({"prompt": prompt, "responses": [completion]})
        else:
            rows.append(rollout_row(prompt, completion))
    return rows


def _trainer(arguments: Mapping[str, Any]) -> Any:
    """Returns the trainer, or None. TRL does not pass its settings, but `log_metric` is a method of the trainer."""
    return getattr(arguments.get("log_metric"), "__self__", None)


def _is_evaluation(trainer: Any) -> bool:
    return not getattr(getattr(trainer, "model", None), "training", True)


def _options(arguments: Mapping[str, Any]) -> dict[str, Any]:
    """Returns the options of a call. TRL calls the same function for training and for evaluation."""
    return call_options(arguments) | ({"is_evaluation": True} if _is_evaluation(_trainer(arguments)) else {})


def _batching(arguments: Mapping[str, Any]) -> Batching:
    trainer = _trainer(arguments)
    group_size = getattr(trainer, "num_generations", None)
    if group_size and _is_evaluation(trainer):
        group_size = getattr(trainer, "num_generations_eval", group_size)
    return Batching(group_size, is_distributed())


def _row_fields(function: _Function, arguments: Mapping[str, Any], count: int) -> list[Row]:
    """Returns the rubric and the fields for the template of each completion: columns, or the trainer's tools."""
    if (trainer := _trainer(arguments)) is not None:
        tools = tools_of_trainer(trainer, count)
    else:
        tools = [tools_of_rollout_loop(function, arguments)] * count
    rewards = function._rewards
    return [({"tools": own} if own else {}) | rewards.row_fields(arguments, index) for index, own in enumerate(tools)]


def _identity(value: Any) -> str:
    """Returns a text that identifies a response. `repr` would delay a step by a second for each 100 MB."""
    if isinstance(value, str):
        return value
    if isinstance(value, Mapping):
        return _identity(list(value.items()))
    return "\0".join(map(_identity, value)) if isinstance(value, list | tuple) else repr(value)


def _length(completion: Any) -> int:
    """Returns the number of characters of a text, or of what the policy has written in messages."""
    if isinstance(completion, str):
        return len(completion)
    if isinstance(completion, Mapping) and completion.get("role", "assistant") == "assistant":
        texts = [completion.get(key) for key in ("content", "reasoning_content", "thinking", "text")]
        return _length(texts) + sum(map(_call_length, completion.get("tool_calls") or ()))
    return sum(map(_length, completion)) if isinstance(completion, Sequence) else 0


def _call_length(call: Any) -> int:
    """Returns the characters of a call's name and arguments, as a gateway counts them."""
    function = call.get("function", call) if isinstance(call, Mapping) else None
    if not isinstance(function, Mapping):
        return 0
    arguments = function.get("arguments", "")
    if not isinstance(arguments, str):
        arguments = json.dumps(arguments, ensure_ascii=False, separators=(",", ":"), default=str)
    return _length([function.get("name"), arguments])


def _default_name(name: str, arguments: str) -> str:
    """Returns a name that no other reward function has: TRL would log the mean of both under it."""
    # a notebook's cell that runs again continues its curves
    for function in _functions:
        if function._arguments == arguments:
            return function.__name__

    used = {function.__name__ for function in _functions}
    numbered = (f"{name}_{number}" for number in itertools.count(2))
    return next(each for each in itertools.chain([name], numbered) if each not in used)


def _needs_all_metrics() -> bool:
    """True if the processes must log the same names. Otherwise older versions of TRL can hang in their exchange."""
    version = getattr(sys.modules.get("trl"), "__version__", "")
    is_recent = tuple(map(int, re.findall(r"\d+", version)[:2])) >= (1, 16)
    return is_distributed() and not is_recent
