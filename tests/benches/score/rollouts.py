"""The batches of an RL step: groups of responses, as text from Python's manual."""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from pydoc_data.topics import topics
from typing import Any

import transformers
from assay_reward import trl

from shapes import TOKENIZER

GROUP_SIZE = 8
PROMPT_TOKENS = 150
# tokens of the conversations of a batch
LONG_TAIL = [round(200 * 1.07**index) for index in range(29)] + [2000, 3500, 8000]
SMALL = [round(360 * 1.109**index) for index in range(16)]
ONE_GROUP = [round(200 * 1.2**index) for index in range(GROUP_SIZE)]
INDEPENDENT = ONE_GROUP[2:7]
WARM_UP = [200] * GROUP_SIZE


@dataclass
class Rollout:
    prompt: str
    response: str
    rendered: str
    tokens: int


Batch = list[Rollout]


class Corpus:
    """Real text, of which no paragraph returns before all others are used."""

    def __init__(self, prompt_tokens: int = PROMPT_TOKENS) -> None:
        self._prompt_tokens = prompt_tokens
        self._tokenizer = transformers.AutoTokenizer.from_pretrained(TOKENIZER)
        self._paragraphs = sorted(set("\n\n".join(topics.values()).split("\n\n")))
        self._unused: list[int] = []

    def batch(self, lengths: list[int], group_size: int = GROUP_SIZE) -> Batch:
        batch = []
        for index, length in enumerate(random.sample(lengths, len(lengths))):
            if index % group_size == 0:
                # the template has about 35 tokens
                prompt = self._text(self._prompt_tokens if min(lengths) > self._prompt_tokens else 8)
            batch.append(self._rollout(prompt, self._text(length - self._rollout(prompt, "").tokens)))
        return batch

    def _text(self, tokens: int) -> str:
        if len(self._unused) < tokens:
            random.shuffle(self._paragraphs)
            self._unused += self._tokenizer.encode("\n\n".join(self._paragraphs))
        ids, self._unused = self._unused[:tokens], self._unused[tokens:]
        return str(self._tokenizer.decode(ids)).strip()

    def _rollout(self, prompt: str, response: str) -> Rollout:
        messages = [{"role": "user", "content": prompt}, {"role": "assistant", "content": response}]
        rendered = self._tokenizer.apply_chat_template(messages, tokenize=False)
        return Rollout(prompt, response, rendered, len(self._tokenizer.encode(rendered)))


def through_trl(function: trl.RewardFunction, batch: Batch) -> Sequence[Any]:
    prompts = [[{"role": "user", "content": rollout.prompt}] for rollout in batch]
    return list(function(prompts, [[{"role": "assistant", "content": rollout.response}] for rollout in batch]))
