"""No rollout in a template of TRL or LLaMA-Factory loses the score of its messages, which the last release gave it."""

from __future__ import annotations

import importlib
import os
import sys
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from served import ROOT, Assay, binary

from .templates import ANSWER, HISTORY, QUESTION, SYSTEM, Rollout
from .test_defaults import HTTP, outcomes
from .test_policies import TEMPLATES


def of_llama_factory() -> Iterator[tuple[str, Rollout]]:
    """Yields the texts that its PPO trainer decodes, with the names of their templates."""
    os.environ["DISABLE_VERSION_CHECK"] = "1"
    # only templates for sound need it
    importlib.import_module("transformers.video_utils")
    sys.modules["torchaudio"] = MagicMock(__spec__=sys.__spec__)
    answer = {"role": "assistant", "content": ANSWER}
    # each text is its own id, because no one vocabulary has the tokens of all templates
    tokenizer = SimpleNamespace(
        encode=lambda text, **_: [text], convert_tokens_to_ids=str, bos_token_id="<s>", eos_token_id="</s>"
    )

    for name, template in importlib.import_module("llamafactory.data.template").TEMPLATES.items():
        end = template.stop_words[0] if template.replace_eos else tokenizer.eos_token_id
        for system, turns in [([], [QUESTION]), ([SYSTEM], [QUESTION]), ([], [*HISTORY, QUESTION])]:
            ids, _ = template.encode_oneturn(tokenizer, [*turns, answer], system[0]["content"] if system else None)
            yield name, Rollout("".join(ids), ANSWER + end, [*system, *turns, answer])


@pytest.mark.parametrize("model", ["gemma2-v5", "qwen3", "llama-sharded"])
def test_no_rollout_loses_the_score_of_its_messages(model: str, tmp_path: Path) -> None:
    rollouts = [(each.name, rollout) for each in TEMPLATES for rollout in each.rollouts()]
    rollouts += [(name, rollout) for name, rollout in of_llama_factory() if os.getenv("ONLY", "") in name]

    with ExitStack() as stack:
        servers = []
        for index, program in enumerate([os.environ["ASSAY_BEFORE"], str(binary())]):
            with pytest.MonkeyPatch.context() as patch:
                patch.setenv("ASSAY_BINARY", program)
                servers.append(Assay(tmp_path / f"{index}.log", model=ROOT / "tests/golden" / model).until_ready())
            stack.callback(servers[-1].kill)

        counts: Counter[tuple[bool, bool]] = Counter()
        lost = []
        for name, rollout in rollouts:
            expected = score_of_messages(servers[0], rollout)
            for before, now in zip(*(outcomes(server, rollout) for server in servers), strict=True):
                counts[before == expected, now == expected] += 1
                if before == expected != now:
                    lost.append((name, rollout, now))

    print(f"\n{model}, {counts.total()} calls: {counts[True, True]} stay right, {counts[False, True]} become right")
    assert counts[True, True] > 0
    assert lost == []


def score_of_messages(assay: Assay, rollout: Rollout) -> float | None:
    """Returns None if the model's template refuses them."""
    answer = HTTP.post(f"{assay.url}/assay/v1/score", json={"items": [{"messages": rollout.messages}]})
    score: float | None = answer.json()["items"][0]["results"][0].get("score")
    return score
