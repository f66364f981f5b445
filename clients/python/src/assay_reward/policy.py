"""Finds the format and the end tokens of a policy in its tokenizer."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

# the first turn in each `policy_format` that has special tokens
FIRST_TURNS = {
    "chatml": r"<\|im_start\|>\w+\n",
    "llama-3": r"<\|start_header_id\|>",
    "gemma": r"<start_of_turn>",
    "mistral": r"\[INST\]|\[SYSTEM_PROMPT\]",
    "deepseek": "<\uff5c(User|System)\uff5c>",
    "glm": r"\[gMASK\]<sop>",
    "phi-3": r"<\|(system|user)\|>",
}
START_TOKENS = r"(\s|<bos>|<s>|<\|begin_of_text\|>|<\|endoftext\|>|<\uff5cbegin▁of▁sentence\uff5c>)*"
ANY_FIRST_TURN = re.compile(f"{START_TOKENS}({'|'.join(FIRST_TURNS.values())})")
OPEN_REASONING = re.compile(r"(<think>|<seed:think>|<thought>|\[THINK\])\s*$")
# the limit for a token in `policy_format`
MAX_TOKEN_BYTES = 48
SAMPLE_ANSWER = "It is eight"
# a prompt and its response
TURNS_OF_ONE_ANSWER = 2


def rendered_format(prompt: object) -> str | None:
    """Returns the format of the chat template that has rendered a prompt; None for any other prompt."""
    if isinstance(prompt, str) and ANY_FIRST_TURN.match(prompt):
        for name, first_turn in FIRST_TURNS.items():
            if re.match(f"{START_TOKENS}({first_turn})", prompt):
                return name
    return None


def opened_reasoning(prompt: str) -> str:
    """Returns the end of a rendered prompt that opens reasoning, as Qwen3.5's does; empty if there is none."""
    found = OPEN_REASONING.search(prompt)
    return found[0] if found else ""


def splits_turns(policy_format: str | None) -> bool:
    """True if a gateway divides a response that is a text into turns."""
    return "turns" in (policy_format or "").split(",")[1:]


def check_turns(policy_format: str | None, turns: int) -> None:
    """Refuses an episode that would be read as one answer. Only its trainer can tell it from a forgery."""
    if turns > TURNS_OF_ONE_ANSWER and not splits_turns(policy_format):
        naming = "" if (policy_format or "").startswith("policy:") else "set policy in the reward file, and "
        raise ValueError(
            f"the rollout has {turns} turns, but would be read as one answer: {naming}add ,turns to the policy"
        )


class Policy:
    """The tokenizer of a policy, or the processor that holds it."""

    def __init__(self, processor: Any) -> None:
        self._tokenizer = processor if hasattr(processor, "eos_token") else getattr(processor, "tokenizer", processor)
        self._sample = _render_sample(processor)

    def format_for(self, prompt: object) -> str | None:
        """Returns `policy_format` for a prompt that the policy's template has rendered.

        The tokenizer says nothing about other texts: a data set may have labels such as `User:` for any policy.
        """
        name = rendered_format(self._sample)
        if name is None or name != rendered_format(prompt):
            return None

        # TRL has removed the padding
        end = getattr(self._tokenizer, "eos_token", None) or ""
        if end.strip() and "," not in end and len(end.encode()) <= MAX_TOKEN_BYTES:
            return f"{name},end={end}"
        return name

    def spells_end(self, completion: str, ids: Sequence[int]) -> bool:
        """True if ordinary tokens spell the end token. So a policy can forge a turn right before a real one."""
        end = self._tokenizer.eos_token
        return bool(end) and completion.count(end) > ids.count(self._tokenizer.eos_token_id)

    def as_message(self, completion: str, ids: Sequence[int]) -> list[dict[str, Any]]:
        """Returns a completion as one turn, in which the policy cannot forge others."""
        return [{"role": "assistant", "content": self.without_end(completion, ids)}]

    def without_end(self, completion: str, ids: Sequence[int]) -> str:
        """Removes the token at which the policy has stopped, and the padding after it."""
        tokenizer = self._tokenizer
        for token in reversed(ids):
            # `all_special_ids` lacks special tokens without a role, such as Llama's <|eom_id|>
            if token != tokenizer.eos_token_id and tokenizer.decode([token], skip_special_tokens=True):
                break
            text = tokenizer.decode([token])
            completion = completion.removesuffix(text)
            if token == tokenizer.eos_token_id:
                return self._without_turn_end(completion, text)
            if token != tokenizer.pad_token_id:
                break
        return completion

    def _without_turn_end(self, completion: str, eos_token: str) -> str:
        """Handles policies such as Gemma, which close their turn with one token and then stop at another."""
        turn_end = self._sample.partition(SAMPLE_ANSWER)[2].strip().removesuffix(eos_token).strip()
        if turn_end and completion.rstrip().endswith(turn_end):
            return completion.rstrip().removesuffix(turn_end)
        return completion


def _render_sample(processor: Any) -> str:
    messages = [{"role": "user", "content": "12 - 4?"}, {"role": "assistant", "content": SAMPLE_ANSWER}]
    try:
        return str(processor.apply_chat_template(messages, tokenize=False))
    except Exception:  # a base model has no template, and a template can raise anything
        return ""
