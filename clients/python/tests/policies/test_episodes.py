"""The generated episodes, in the notation of each template of TRL."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from assay_reward import serve
from episodes import CALL, Notation, Routes, reward_files

from .templates import ANSWER, QUESTION, REASONING, TOKENIZER, Template
from .test_policies import each_template

REPLY = "Try again."


def notation_of(template: Template) -> Notation:
    """Cuts the texts out of what transformers renders."""
    prompt = template.render([QUESTION])
    first, *others = template.answers([QUESTION])
    end = first.response.partition(ANSWER)[2]
    turns = [each.response.partition(ANSWER)[0] + "{answer}" for each in (first, *others) if ANSWER in each.response]
    plain = next((turn for turn in turns if REASONING not in turn), "")
    reasoned = next((turn for turn in turns if REASONING in turn), "").replace(REASONING, "{reasoning}")

    dialogue = [QUESTION, {"role": "assistant", "content": ANSWER}, {"role": "user", "content": REPLY}]
    user = template.render(dialogue).partition(ANSWER)[2].replace(REPLY, "{text}")
    prefill = re.search(r"(<think>\s*)?(</think>\s*)?$|<\|channel>thought\n<channel\|>$", prompt)
    assert prefill

    result = {"role": "tool", "content": REPLY, "name": "less", "tool_call_id": CALL["id"]}
    with_call = template.render([QUESTION, {"role": "assistant", "content": "", "tool_calls": [CALL]}, result])
    call, call_end, rest = with_call.removeprefix(prompt).partition(end.strip())
    if not (with_call.startswith(prompt) and "less" in call and REPLY in rest and rest.endswith(prompt[-8:])):
        call = ""
    tool = (call_end + rest).replace(REPLY, "{text}")
    has_unparsed_calls = '{"x": 9}' not in call or str(CALL["id"]) in call
    return Notation(template.render, prefill[0], plain, reasoned, end, user, call, tool, has_unparsed_calls)


@each_template
def test_all_forms_of_an_episode_get_one_reward(template: Template, tmp_path: Path) -> None:
    notation = notation_of(template)
    if not notation.user:
        pytest.skip("the template renders no dialogue")

    TOKENIZER.save_pretrained(tmp_path / "policy")
    (tmp_path / "policy/chat_template.jinja").write_text(template.source)
    first, *others = reward_files(tmp_path, "policy", tmp_path / "policy")
    with serve(first, reward=others, threads=1) as client:
        assert Routes(client).check("policy", notation, range(20))["equal"]
