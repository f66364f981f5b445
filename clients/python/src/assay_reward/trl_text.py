"""Recovers the text that a policy has generated. TRL decodes it without special tokens, and without its prefill.

The reasoning of gpt-oss then looks like a part of its answer, and reasoning that was cut off looks like an answer.
"""

from __future__ import annotations

import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from .groups import ServedModel
from .policy import Policy, opened_reasoning, splits_turns

SAMPLE_PROMPT = [{"role": "user", "content": "12 - 4?"}]


def as_generated(
    prompts: Sequence[Any], completions: Sequence[Any], trainer: Any, served: ServedModel, arguments: Mapping[str, Any]
) -> Sequence[Any]:
    """Returns the completions with their prefill and their special tokens. Parsed or edited ones stay as they are.

    Unless the reward names its policy, only those change whose prompt has opened their reasoning.
    """
    tokenizer: Any = getattr(trainer, "processing_class", None)
    all_ids = arguments.get("completion_ids") or ()
    # a custom rollout renders its own prompts
    is_decodable = hasattr(tokenizer, "decode") and not getattr(trainer, "rollout_func", None)
    if not all_ids or not is_decodable or len(all_ids) != len(completions):
        return completions

    prefills = _prefills(prompts, trainer, served) if isinstance(completions[0], list) else [""] * len(completions)
    reads_text = served.has_policy and not splits_turns(served.policy_format)
    policy = None if reads_text else Policy(tokenizer)
    generated = []
    for completion, ids, prefill in zip(completions, all_ids, prefills, strict=True):
        may_change = served.has_policy or prefill
        if not (may_change and _is_decoded(completion, tokenizer.decode(ids, skip_special_tokens=True), prefill)):
            generated.append(completion)
            continue
        text = prefill + tokenizer.decode(ids, skip_special_tokens=False)
        generated.append(policy.as_message(text, ids) if policy and isinstance(completion, list) else text)
    return generated


def _is_decoded(completion: Any, content: str, prefill: str) -> bool:
    # before transformers 5.13, TRL's parser returns unfinished reasoning as the content, without a last line break
    texts = [content, content.removesuffix("\n")] if prefill else [content]
    return completion == content or completion in [[{"role": "assistant", "content": text}] for text in texts]


def _prefills(prompts: Sequence[Any], trainer: Any, served: ServedModel) -> list[str]:
    """Renders the prompt of each group, because its messages may switch reasoning off, as `/no_think` does."""
    find = served.prefill_of if served.has_policy else opened_reasoning
    prefills = []
    for prompt, group in itertools.groupby(prompts):
        prefill = find(_render(prompt, trainer) or _render(SAMPLE_PROMPT, trainer))
        prefills += [prefill for _ in group]
    return prefills


def _render(prompt: Any, trainer: Any) -> str:
    variables = getattr(trainer, "chat_template_kwargs", None) or {}
    try:
        render = trainer.processing_class.apply_chat_template
        return str(render(prompt, tokenize=False, add_generation_prompt=True, **variables))
    except Exception:  # a template can raise anything
        return ""
