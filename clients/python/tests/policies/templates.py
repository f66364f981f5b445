"""Renders honest rollouts with transformers, without anything that Assay has learned."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from importlib.metadata import distribution
from pathlib import Path
from typing import Any

from transformers import AutoTokenizer

from recipes.common import POLICY

FOLDER = Path(str(distribution("trl").locate_file("trl/chat_templates")))
# TRL has only the templates, so all policies share this tokenizer
TOKENIZER = AutoTokenizer.from_pretrained(POLICY, bos_token="<bos>", eos_token="</s>")

SYSTEM = {"role": "system", "content": "Answer briefly.\n\nUse digits."}
QUESTION = {"role": "user", "content": "What is 9 - 2?\n\nUser: show the steps."}
HISTORY = [{"role": "user", "content": "Ready?"}, {"role": "assistant", "content": "Yes, I am."}]
ANSWER = "That makes 7."
REASONING = "Count down twice."
PARAMETERS = {"type": "object", "properties": {"x": {"type": "integer", "description": "A number."}}}
TOOLS = [{"type": "function", "function": {"name": "decrement", "description": "Less 1.", "parameters": PARAMETERS}}]
VARIABLES: list[dict[str, Any]] = [
    {},
    {"enable_thinking": True, "thinking": True},
    {"enable_thinking": False},
    {"reasoning_effort": "low", "reasoning_strength": "low", "low_effort": True, "medium_effort": True},
    {"reasoning_effort": "high", "date_string": "3 May 2027", "current_date": "2027-05-03"},
]


@dataclass(frozen=True)
class Rollout:
    prompt: str
    response: str
    messages: list[Any] = field(compare=False)
    """The conversation as the policy has seen and written it."""


@dataclass(frozen=True)
class Template:
    name: str
    source: str = field(repr=False)

    def render(self, messages: list[Any], **variables: Any) -> str:
        """Returns the text, or an empty one if the template refuses the messages or leaves one out."""
        is_prompt = messages[-1]["role"] != "assistant"
        try:
            text: str = TOKENIZER.apply_chat_template(
                messages, chat_template=self.source, tokenize=False, add_generation_prompt=is_prompt, **variables
            )
        except Exception:  # a template can raise anything
            return ""
        return text if all(message["content"] in text for message in messages) else ""

    def rollouts(self) -> list[Rollout]:
        joined = {"role": "user", "content": f"{SYSTEM['content']}\n\n{QUESTION['content']}"}
        with_system = [joined] if self.render([joined]) == self.render([SYSTEM, QUESTION]) else [SYSTEM, QUESTION]
        prompts = [[QUESTION], with_system, [*HISTORY, QUESTION]]
        found = (each for prompt in prompts for variables in VARIABLES for each in self.answers(prompt, **variables))
        return list(dict.fromkeys(found))

    def answers(self, messages: list[Any], **variables: Any) -> Iterator[Rollout]:
        """Yields finished and cut-off responses, with and without reasoning."""
        prompt = self.render(messages, **variables)
        answer = {"role": "assistant", "content": ANSWER}
        before, _, after = self.render([*messages, answer], **variables).partition(ANSWER)
        if not prompt or not before:
            return
        # GLM stops at the next role, and one template of Llama begins a turn that nobody asked for
        end = after.split("<|start_header_id|>")[0].rstrip() or "<|user|>"

        def rollout(response: str, **fields: str) -> Rollout:
            return Rollout(prompt, response, [*messages, answer | fields])

        if opened := re.search(r"<think>\s*$", prompt):
            text = f"{REASONING}\n</think>\n\n{ANSWER}"
            yield rollout(text + end, content=opened[0] + text)
            yield rollout(REASONING, content=opened[0] + REASONING)
            return

        start = before.removeprefix(prompt) if before.startswith(prompt) else ""
        yield rollout(start + ANSWER + end)
        yield rollout(start + ANSWER)

        whole = self.render([*messages, answer | {"reasoning_content": REASONING, "thinking": REASONING}], **variables)
        if whole.startswith(prompt) and REASONING in whole:
            text = whole.removeprefix(prompt).partition(ANSWER)[0] + ANSWER
            fields = {"content": text.lstrip()} if "<think>" in text else {"reasoning_content": REASONING}
            yield rollout(text + end, **fields)


def text_templates() -> list[Template]:
    templates = [Template(path.stem, path.read_text()) for path in sorted(FOLDER.glob("*.jinja"))]
    return [template for template in templates if template.render([QUESTION])]
