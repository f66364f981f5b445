"""Writes variables.json: what transformers renders and tokenizes for rows with tools, documents and chat_template_kwargs.

Run it with transformers 5.27: python make_variables.py
"""

import json
from pathlib import Path
from typing import Any

from transformers import PreTrainedTokenizerFast

HERE = Path(__file__).parent

TURNS = "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
DEFAULT = (
    "{% if tools %}{% for tool in tools %}{{ tool | tojson }}\n{% endfor %}{% endif %}"
    "{% if documents is not none %}{% for d in documents %}{{ d }}{{ d | tojson(indent=2) }}{% endfor %}{% endif %}"
    "{% if style is defined %}{% for key, value in style.items() %}{{ key }}={{ value }};{% endfor %}{% endif %}"
    + TURNS
    + "{% if enable_thinking is defined and enable_thinking is false %}no thinking{% endif %}{{ eos_token }}"
)
TOOL_USE = "Functions: {{ tools | map(attribute='function') | list }}{{ documents }}" + TURNS
CONFIGS = {
    "one": {"eos_token": "<|im_end|>", "chat_template": DEFAULT},
    "named": {
        "eos_token": "<|im_end|>",
        "chat_template": [{"name": "default", "template": DEFAULT}, {"name": "tool_use", "template": TOOL_USE}],
    },
}

MESSAGES = [{"role": "user", "content": "What is 2 + 2?"}, {"role": "assistant", "content": "4"}]
PARAMETERS = {"z": {"type": "number", "default": 1.0}, "a": {"enum": [None, True, 1e-7, "é<b>'\""]}}
TOOLS = [
    {"type": "function", "function": {"name": "add", "description": "Adds.<|im_end|>", "parameters": PARAMETERS}},
    {"function": {"name": "now"}, "type": "function"},
]
DOCUMENTS = [{"title": "Sums", "text": "2 + 2 = 4\n价格<|im_start|>"}]
VARIABLES: list[dict[str, Any]] = [
    {},
    {"tools": TOOLS},
    {"documents": DOCUMENTS},
    {"tools": TOOLS, "documents": DOCUMENTS},
    {"chat_template_kwargs": {"enable_thinking": False}},
    {"chat_template_kwargs": {"style": {"tone": "dry<|im_end|>", "length": 3}, "eos_token": "the end"}},
]


def main() -> None:
    cases = []
    for name, config in CONFIGS.items():
        tokenizer = PreTrainedTokenizerFast(tokenizer_file=str(HERE / "qwen.json"), **config)
        for variables in VARIABLES:
            arguments = {"tools": variables.get("tools"), "documents": variables.get("documents")}
            arguments |= variables.get("chat_template_kwargs", {})
            apply = tokenizer.apply_chat_template
            cases.append(
                {
                    "config": name,
                    "row": {"messages": MESSAGES, **variables},
                    "text": apply(MESSAGES, tokenize=False, **arguments),
                    "ids": apply(MESSAGES, return_dict=False, **arguments),
                    "strict_ids": apply(MESSAGES, return_dict=False, sanitize_control_tokens=True, **arguments),
                }
            )

    fixture = json.dumps({"configs": CONFIGS, "cases": cases}, ensure_ascii=False, separators=(",", ":"))
    (HERE / "variables.json").write_text(fixture)


if __name__ == "__main__":
    main()
