"""verifiers' tasks: one with the reward function, and the one for NeMo Gym's servers."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
import verifiers.v1 as vf
from verifiers.v1.task import WireTaskData
from verifiers.v1.tasksets.nemo_gym.taskset import NeMoGymData, NeMoGymState, NeMoGymTask, NeMoGymTaskConfig

from .common import ANSWER, EPISODE, FUNCTION, QUESTION, REASONING, RUBRIC, TOOLS, TRAINER_DOCS, Scorer

FLAT_CALL = {"role": "assistant", "tool_calls": [{"id": "c", "name": "add", "arguments": '{"a": 2}'}]}
# the messages after the question as verifiers has them, and the row that they mean
ROLLOUTS = {
    "answer": ([ANSWER], {}),
    "reasoning": ([{**REASONING, "content": None}], {"messages": [QUESTION, REASONING]}),
    "empty": ([{"role": "assistant"}], {"messages": [QUESTION, ANSWER | {"content": ""}]}),
    "tools": (
        [FLAT_CALL, {"role": "tool", "tool_call_id": "c", "content": "4"}, ANSWER],
        {"messages": EPISODE, "tools": TOOLS},
    ),
}
pytestmark = pytest.mark.parametrize(("messages", "row"), ROLLOUTS.values(), ids=ROLLOUTS)


def rewards(task: Any, messages: list[Any], **fields: Any) -> dict[str, float]:
    nodes: list[dict[str, Any]] = [{"message": QUESTION}]
    for parent, message in enumerate(messages):
        nodes.append({"parent": parent, "message": message, "sampled": message["role"] == "assistant"})
    trace = vf.Trace(task={"type": "Task", "data": task.data}, agent={"config": {}}, nodes=nodes, **fields)

    asyncio.run(task.setup(trace, None))
    asyncio.run(task.score(trace))
    return {name: reward.score for name, reward in trace.rewards.items()}


def test_the_recipe_gives_the_reward(scorer: Scorer, messages: list[Any], row: dict[str, Any]) -> None:
    [recipe] = scorer.recipes(TRAINER_DOCS, "verifiers")
    names: dict[str, Any] = {}
    exec(recipe, names)

    task = names["ChatTask"](WireTaskData(rubric=RUBRIC))
    found = rewards(task, messages, tools=[FUNCTION] if "tools" in row else [])
    assert found == dict.fromkeys(["assay", "quality"], scorer.reward(**row))


def test_a_gateway_is_a_resources_server(scorer: Scorer, messages: list[Any], row: dict[str, Any]) -> None:
    request = {"input": [QUESTION], "tools": [{"type": "function", **FUNCTION}] if "tools" in row else []}
    data = NeMoGymData(row={"responses_create_params": request, "rubric": RUBRIC})
    task = NeMoGymTask(data, NeMoGymTaskConfig(resources_url=f"{scorer.url}/nemo-gym"))
    assert rewards(task, messages, state=NeMoGymState()) == pytest.approx({"nemo_gym": scorer.reward(**row)})
