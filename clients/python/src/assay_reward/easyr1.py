"""EasyR1: put `from assay_reward.easyr1 import compute_score` into the file of `worker.reward.reward_function`."""

from __future__ import annotations

import inspect
import re
import threading
from collections.abc import Mapping, Sequence
from typing import Any

from .rewards import Rewards, log
from .rows import Row

ADVICE = "set data.answer_key to a column with a copy of the prompt, or with objects that have `prompt`"
# templates trim whitespace, and replace the placeholders of media
NOT_COMPARED = re.compile(r"\s|<image>|<video>")

# Only the first batch is checked: the column stays the same, and a later error would end a run.
_checked = threading.Event()


def compute_score(reward_inputs: Sequence[Mapping[str, Any]], **options: Any) -> list[dict[str, float]]:
    """Returns the responses' scores.

    EasyR1 passes only the answer column to a reward function, and not the prompt.
    So set `data.answer_key` to a column that holds a copy of the prompt.
    For a judge, that column may have objects with `prompt` and `rubric`.
    Set the common trainer options in `worker.reward.reward_function_kwargs`.
    """
    texts = [each["ground_truth"] for each in reward_inputs]
    if texts and not _checked.is_set() and all(isinstance(text, str) for text in texts):
        _check_prompts(texts, _policy_prompts())
        _checked.set()

    rewards = Rewards.cached(options)
    responses = [each["response"] for each in reward_inputs]
    # only the rendered prompt tells if a response begins inside its reasoning
    if rewards.served.prefills and len(prompts := _policy_prompts()) == len(responses):
        responses = [rewards.served.prefill_of(prompt) + text for prompt, text in zip(prompts, responses, strict=True)]
    rows = [_row(rewards, answer, response) for answer, response in zip(texts, responses, strict=True)]
    return [{"overall": reward, **parts} for reward, parts in rewards.of_all_with_parts(rows)]


def _policy_prompts() -> list[str]:
    """Returns the rendered prompts of the batch, which only the reward manager among the callers has."""
    frame = inspect.currentframe()
    while frame and frame.f_code.co_name != "compute_reward_batch":
        frame = frame.f_back

    variables = frame.f_locals if frame else {}
    try:
        tokenizer = variables["self"].tokenizer
        return [tokenizer.decode(ids, skip_special_tokens=True) for ids in variables["data"].batch["prompts"]]
    except (AttributeError, KeyError):
        return []


def _check_prompts(texts: list[str], rendered: list[str]) -> None:
    """Raises if the texts are not what the policy was asked, and warns if that cannot be confirmed."""
    if len(rendered) == len(texts):
        parts = [NOT_COMPARED.sub("", text) for text in texts]
        wholes = [NOT_COMPARED.sub("", text) for text in rendered]
        rests = [whole.replace(part, "", 1) for part, whole in zip(parts, wholes, strict=True) if part in whole]
        # a few prompts may be truncated
        if 2 * len(rests) <= len(texts):
            raise ValueError(f"ground_truth, such as {texts[0][:80]!r}, is not the prompt of the policy: {ADVICE}")
        # an answer may be quoted in its prompt, but then more than the template is left
        if len(set(rests)) == 1 and len(set(parts)) > 1:
            return
    log.warning("ground_truth, such as %r, is scored as the prompt; if it is an answer, %s", texts[0][:80], ADVICE)


def _row(rewards: Rewards, answer: Any, response: str) -> Row:
    columns = answer if isinstance(answer, Mapping) else {"prompt": answer}
    return {"prompt": columns.get("prompt"), "responses": [response], **rewards.row_fields(columns)}
