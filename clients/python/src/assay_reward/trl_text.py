"""Recovers the text that a policy has generated. TRL decodes it without special tokens, and without its prefill.

The reasoning of gpt-oss then looks like a part of its answer, and reasoning that was cut off looks like an answer.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from .groups import ServedModel
from .policy import Policy, splits_turns

SAMPLE_PROMPT = [{"role": "user", "content": "12 - 4?"}]


def as_generated(
    completions: Sequence[Any], trainer: Any, served: ServedModel, arguments: Mapping[str, Any]
) -> Sequence[Any]:
    """Returns the completions for a reward that names its policy. Parsed or edited ones stay as they are."""
    tokenizer: Any = getattr(trainer, "processing_class", None)
    all_ids = arguments.get("completion_ids") or ()
    # a custom rollout renders its own prompts
    is_decodable = hasattr(tokenizer, "decode") and not getattr(trainer, "rollout_func", None)
    if not all_ids or not served.has_policy or not is_decodable or len(all_ids) != len(completions):
        return completions

    prefill = served.prefill_of(_render_prompt(trainer)) if isinstance(completions[0], list) else ""
    policy = Policy(tokenizer) if splits_turns(served.policy_format) else None
    generated = []
    for completion, ids in zip(completions, all_ids, strict=True):
        content = tokenizer.decode(ids, skip_special_tokens=True)
        if completion not in (content, [{"role": "assistant", "content": content}]):
            generated.append(completion)
            continue
        text = prefill + tokenizer.decode(ids, skip_special_tokens=False)
        generated.append(policy.as_message(text, ids) if policy and isinstance(completion, list) else text)
    return generated


def _render_prompt(trainer: Any) -> str:
    variables = getattr(trainer, "chat_template_kwargs", None) or {}
    render = trainer.processing_class.apply_chat_template
    try:
        return str(render(SAMPLE_PROMPT, tokenize=False, add_generation_prompt=True, **variables))
    except Exception:  # a template can raise anything
        return ""
