"""Counts the real episodes that give a reward model the same tokens in every form, under the guides' reward file.

    python real_episodes.py EPISODES.jsonl [POLICY]

Each line has `messages`, and may have `tools`. POLICY names a template of TRL, by default qwen3. It needs jinja2, this
package, and ASSAY_BINARY.
"""

from __future__ import annotations

import contextlib
import copy
import json
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import Any

import jinja2

from assay_reward import Client, serve
from episodes import REWARD_TEMPLATES, Message, published_template, recipe
from served import ROOT

# these tell nothing of a difference between two forms
COMMON_NAMES = {"template_fit", "closing_turns", "no_answer", "truncated_question"}
# Qwen3's template writes this before the last answer only, and a policy that does not reason never writes it
EMPTY_REASONING = "<think>\n\n</think>\n\n"


def for_template(published: Message) -> Message:
    """Returns a message as a trainer passes it to the policy's template."""
    message = copy.deepcopy({name: value for name, value in published.items() if value not in (None, [])})
    content = message.get("content", "")
    message["content"] = content if isinstance(content, str) else "".join(part["text"] for part in content)
    for call in message.get("tool_calls", ()):
        function = call.setdefault("function", {"name": "", "arguments": {}})
        with contextlib.suppress(TypeError, ValueError):
            function["arguments"] = json.loads(function["arguments"])
    return message


def forms(episode: dict[str, Any], policy: jinja2.Template) -> list[dict[str, Any]]:
    """Returns the rows of TRL (messages), verl (text after messages) and slime (only text)."""
    # the policy's template would leave out a developer message
    messages = [each | {"role": each["role"].replace("developer", "system")} for each in episode["messages"]]
    tools = episode.get("tools") or None
    roles = [message["role"] for message in messages]
    start = roles.index("assistant", roles.index("user"))

    turns = list(map(for_template, messages))
    prompt = policy.render(messages=turns[:start], tools=tools, add_generation_prompt=True)
    whole = policy.render(messages=turns, tools=tools)
    response = whole[len(prompt) :].replace(EMPTY_REASONING, "").removesuffix("\n")
    return [
        {"prompt": messages[:start], "completion": messages[start:], "tools": tools},
        {"prompt": messages[:start], "response": response, "tools": tools},
        {"prompt": prompt, "response": response},
    ]


def compare(client: Client, rows: list[dict[str, Any]]) -> str:
    results = [client.tokenize(**row)[0] for row in rows]
    if problems := [result.problem for result in results if result.problem]:
        return f"error: {problems[0].message[:80]}"
    if all((result.text, result.ids) == (results[0].text, results[0].ids) for result in results):
        return "same"
    names = {name for result in results for name in (*result.guesses, *result.unread)} - COMMON_NAMES
    return f"different: {', '.join(sorted(names)) or 'NOT NAMED'}"


def main(path: str, policy_name: str = "qwen3") -> None:
    source = published_template(policy_name).read_text()
    environment = jinja2.Environment(trim_blocks=True, lstrip_blocks=True)
    environment.filters["tojson"] = lambda value, **options: json.dumps(value, ensure_ascii=False, **options)
    policy = environment.from_string(source)
    episodes = [forms(json.loads(line), policy) for line in Path(path).read_bytes().splitlines()]

    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "tokenizer_config.json").write_text(json.dumps({"chat_template": source}))
        reward = Path(folder, "quality.toml")
        for template in REWARD_TEMPLATES:
            paths = {"model": ROOT / "demo/word-problems", "policy": f"{folder},turns"}
            paths["chat_template"] = published_template(template)
            keys = recipe() | {key: f"'{value}'" for key, value in paths.items()}
            reward.write_text("".join(f"{key} = {value}\n" for key, value in keys.items()))
            with serve(reward) as client:
                outcomes = [compare(client, rows) for rows in episodes]
            for outcome, count in Counter(outcomes).most_common():
                lines = [number for number, each in enumerate(outcomes, 1) if each == outcome]
                print(f"{template:10}{count:5}  {outcome}, as in lines {lines[:5]}")


if __name__ == "__main__":
    main(*sys.argv[1:])
