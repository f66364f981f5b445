"""Compares the gateway's processor time under a learned policy and under the format `chatml`."""

from __future__ import annotations

import shutil
import statistics
from pathlib import Path

import httpx2

from recipes.common import POLICY
from served import Assay

from .templates import FOLDER, HISTORY, SYSTEM, Template

ROUNDS = 40
BATCH = 256
MAX_RATIO = 1.1


def processor_seconds(server: Assay) -> float:
    threads = Path(f"/proc/{server.process.pid}/task").glob("*/schedstat")
    return sum(int(thread.read_text().split()[0]) for thread in threads) / 1e9


def test_a_policy_costs_about_as_much_as_chatml(tmp_path: Path) -> None:
    policy = shutil.copytree(POLICY, tmp_path / "policy")
    shutil.copy(FOLDER / "qwen3.jinja", policy / "chat_template.jinja")
    template = Template("qwen3", (policy / "chat_template.jinja").read_text())
    prompt = template.render([SYSTEM, *HISTORY, {"role": "user", "content": "What is 9 - 2? Show the steps. " * 30}])
    response = f"<think>\n{'Count down twice. ' * 100}\n</think>\n\nThat makes 7.<|im_end|>"
    # all scores but the first come from the cache, so the model takes no time
    body = {"query": [prompt + response] * BATCH, "prompts": [prompt] * BATCH}

    def seconds(server: Assay) -> float:
        start = processor_seconds(server)
        httpx2.post(
            f"{server.url}/get_reward?truncation=left", json=body, trust_env=False, timeout=60
        ).raise_for_status()
        return processor_seconds(server) - start

    servers = []
    try:
        for name, line in [("learned", "policy = 'policy'"), ("named", "policy_format = 'chatml'")]:
            (tmp_path / f"{name}.toml").write_text(f"model = '{POLICY}'\n{line}")
            servers.append(Assay(tmp_path / f"{name}.log", model=tmp_path / f"{name}.toml").until_ready())
        ratio = statistics.median(seconds(servers[0]) / seconds(servers[1]) for _ in range(ROUNDS))
    finally:
        for server in servers:
            server.kill()

    print(f"a policy takes {ratio:.3f} times the processor time of chatml")
    assert ratio <= MAX_RATIO
