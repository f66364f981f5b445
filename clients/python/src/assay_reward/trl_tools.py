"""Finds the tools and the tokenizer of the policy. TRL does not pass them to a reward function."""

from __future__ import annotations

import gc
import sys
import weakref
from collections.abc import Mapping
from types import SimpleNamespace
from typing import Any

from .rewards import tool_schemas

LOOP_MODULE = "trl.trainer.async_grpo_trainer"

# the loop that calls each reward function, once it has been searched for
_loops: weakref.WeakKeyDictionary[object, weakref.ref[Any] | None] = weakref.WeakKeyDictionary()


def tools_of_trainer(trainer: Any, count: int) -> list[Any]:
    """Returns the schemas for each completion of a synchronous trainer."""
    environments = getattr(trainer, "_batch_environments", None)
    if environments and len(environments) == count and (by_environment := getattr(trainer, "_env_tools", None)):
        schemas = {name: tool_schemas(by_environment[name]) for name in set(environments)}
        return [schemas[name] for name in environments]
    return [tool_schemas(getattr(trainer, "tools", None))] * count


def tools_of_rollout_loop(function: object, columns: Mapping[str, Any]) -> Any:
    """Returns the schemas for a group of `AsyncGRPOTrainer`; None under any other caller."""
    if (loop := _rollout_loop(function)) is None:
        return None
    if not loop._multi_environment:
        return tool_schemas(loop.tools)

    kind = _environment_class(loop, columns["environment"][0])
    methods = loop.tools[len(loop._standalone_tools) :]
    own = {method.__name__: method for method in methods if type(getattr(method, "__self__", None)) is kind}
    return tool_schemas([*loop._standalone_tools, *own.values()])


def rollout_loop_as_trainer(function: object) -> Any:
    """Returns the tokenizer of `AsyncGRPOTrainer` under the names of `GRPOTrainer`; None under any other caller."""
    loop = _rollout_loop(function)
    # a custom rollout renders its own prompts
    if loop is None or not _has_default_rollout(loop):
        return None
    return SimpleNamespace(processing_class=loop.tokenizer, chat_template_kwargs=loop.chat_template_kwargs)


def _has_default_rollout(loop: Any) -> bool:
    generate = getattr(loop, "generate_one", None)
    return getattr(generate, "__module__", None) == LOOP_MODULE


def _rollout_loop(function: object) -> Any:
    if function not in _loops:
        _loops[function] = _find_loop(function)
    reference = _loops[function]
    return reference() if reference else None


def _find_loop(function: object) -> weakref.ref[Any] | None:
    """Searches the process: no argument leads to the loop, and neither does the stack of the calling thread."""
    kind = getattr(sys.modules.get(LOOP_MODULE), "AsyncRolloutLoop", None)
    loops = [each for each in gc.get_objects() if issubclass(type(each), kind)] if kind else []
    # the user may have wrapped the function, and TRL gives each loop a process
    loops = [loop for loop in loops if function in loop.reward_funcs] or loops
    return weakref.ref(loops[0]) if len(loops) == 1 else None


def _environment_class(loop: Any, name: str) -> type:
    factory = loop.environment_factories[name]
    if isinstance(factory, type):
        return factory
    pool = loop._environment_pool[name]
    if idle := pool[:1]:
        return type(idle[0])
    # all are in use, and the loop will reuse this one
    pool.append(environment := factory())
    return type(environment)
