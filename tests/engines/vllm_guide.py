"""Runs docs/guide/vllm.md against the real vLLM: tests/engines/with-engine.sh vllm tests/golden/gemma2-v5 vllm_guide.py BINARY.

vLLM is killed between the checks, and starts again with other weights in the same folder.
"""

import contextlib
import json
import os
import random
import re
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import torch
import transformers
from engine_faults import fetch, signal_engine
from safetensors.torch import load_file, save_file

ROOT = Path(__file__).resolve().parents[2]
GOLDEN = ROOT / "tests/golden"
MODEL = Path(os.environ["ENGINE_MODEL"])
VLLM = "http://127.0.0.1:8000"
BLOCKS = re.findall(r"```sh\n(.*?)```", (ROOT / "docs/guide/vllm.md").read_text(), re.DOTALL)
_, ANSWERS_BY_ASSAY, ANSWERS_BY_TRANSFORMERS, SCORE, COMPARE = BLOCKS
TOLERANCE = 1e-4
HH_TEMPLATE = "{% for m in messages %}\n\n{{ 'Human' if m.role == 'user' else 'Assistant' }}: {{ m.content }}{% endfor %}"

WORDS = "the a one two three plus minus is of and so it we get left each has gives more than apples".split()


def run(lines: str, status: int = 0) -> str:
    for output in re.findall(r"--output (\S+)", lines):
        Path(output).unlink(missing_ok=True)
    done = subprocess.run(["bash", "-ec", lines], capture_output=True, text=True, check=False)
    assert done.returncode == status, (lines, done.stdout, done.stderr)
    return done.stdout + done.stderr


def text(words: int) -> str:
    return " ".join(random.choices(WORDS, k=words))


def write_rows() -> None:
    rows = [{"prompt": text(5 + 20 * number), "response": text(3 + 5 * number)} for number in range(8)]
    Path("rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))


def read_column(path: str, column: str) -> Any:
    return torch.tensor([json.loads(line)[column] for line in Path(path).read_text().splitlines()]).flatten()


def check_equal(subject: str, column: str, lines: str = SCORE) -> None:
    """Scores through vLLM, and compares with the known answers."""
    run(lines)
    difference = (read_column("scored.jsonl", "scores") - read_column("known_answers.jsonl", column)).abs().max()
    print(f"{subject}: the scores differ by at most {difference:.1e}", flush=True)
    assert difference < TOLERANCE


def wait_until(condition: Callable[[], Any]) -> None:
    deadline = time.monotonic() + 600
    while True:
        with contextlib.suppress(OSError):
            if condition():
                return
        assert time.monotonic() < deadline
        time.sleep(0.2)


def restart_vllm() -> None:
    signal_engine(signal.SIGKILL)
    time.sleep(1)
    wait_until(lambda: fetch(f"{VLLM}/v1/models"))


def replace_model(model: Any, tokenizer: str | Path) -> None:
    shutil.rmtree(MODEL)
    model.save_pretrained(MODEL)
    transformers.AutoTokenizer.from_pretrained(tokenizer).save_pretrained(MODEL)
    restart_vllm()


@contextlib.contextmanager
def serve(*arguments: str) -> Iterator[str]:
    ready = Path("ready")
    ready.unlink(missing_ok=True)
    with subprocess.Popen(["assay", "up", *arguments, "--ready-file", ready], stderr=subprocess.DEVNULL) as server:
        try:
            wait_until(lambda: ready.exists() or server.poll() is not None)
            yield ready.read_text().strip()
        finally:
            server.terminate()


def serve_replicas(dtype: str = "f32") -> contextlib.AbstractContextManager[str]:
    """Runs the guide's comparison of replicas with vLLM, on the CPU."""
    return serve(*os.path.expandvars(COMPARE).replace("--device cuda", f"--dtype {dtype}").split()[2:])


def check_gemma() -> None:
    run(ANSWERS_BY_ASSAY)
    check_equal("Gemma-2 with cap and window, against Assay", "scores")
    with serve_replicas() as url:
        run(f"assay models verify 1 scored.jsonl --endpoint {url} --tolerance {TOLERANCE}")


def check_final_pad_token() -> None:
    unpadded = read_column("scored.jsonl", "scores")
    config = MODEL / "config.json"
    original = config.read_text()
    ids = json.loads(run("head -1 rows.jsonl | assay inspect $MODEL --input - --json 2>/dev/null"))["input_ids"]
    config.write_text(json.dumps(json.loads(original) | {"pad_token_id": ids[-1]}))

    run(ANSWERS_BY_TRANSFORMERS)
    check_equal("with a final pad token, against transformers", "expected")
    run(ANSWERS_BY_ASSAY)
    check_equal("with a final pad token, against Assay", "scores")
    assert (read_column("scored.jsonl", "scores") - unpadded).abs().max() > 1
    config.write_text(original)


@contextlib.contextmanager
def proxy(classify: Callable[[Any], Any]) -> Iterator[str]:
    """Puts a function in the place of vLLM's /classify. Returns the guide's lines that score through it."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            if self.path == "/metrics":
                self.send_error(404)
                return
            body = json.loads(self.rfile.read(int(self.headers["content-length"] or 0)) or "null")
            answer = classify(body) if self.path == "/classify" else fetch(VLLM + self.path, body)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

        do_POST = do_GET

        def log_message(self, *_: Any) -> None:
            pass

    ThreadingHTTPServer.request_queue_size = 256
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield SCORE.replace(":8000", f":{server.server_port}")
        finally:
            server.shutdown()


def with_sigmoid(body: Any) -> Any:
    """Acts like a proxy that knows only some fields."""
    return fetch(f"{VLLM}/classify", {name: value for name, value in body.items() if name != "use_activation"})


def check_activation() -> None:
    with proxy(with_sigmoid) as score:
        error = run(score, 2)
    assert re.search(r"line 1: [01]\.\d+ instead of", error), error
    print("an activation is refused", flush=True)


def check_other_weights() -> None:
    run(SCORE)
    path = MODEL / "model.safetensors"
    weights = {name: tensor.clone() for name, tensor in load_file(path).items()}
    head = weights.pop("score.weight")

    with serve("--reward", "vllm.toml") as url:
        save_file(weights | {"score.weight": head.flip(1)}, path)
        restart_vllm()
        wait_until(lambda: fetch(f"{url}/api/status")["replicas"][0]["state"] == "refused")
    assert "misses the known answers" in run(SCORE, 2)
    print("other weights are refused, also after a restart", flush=True)

    save_file(weights, path)
    restart_vllm()
    print("a missing head is refused:", run(SCORE, 2).strip(), flush=True)


def check_experts() -> None:
    config = transformers.Qwen3MoeConfig(
        vocab_size=json.loads((GOLDEN / "qwen3/config.json").read_text())["vocab_size"],
        hidden_size=128,
        moe_intermediate_size=64,
        num_hidden_layers=2,
        num_attention_heads=4,
        num_key_value_heads=2,
        head_dim=64,
        num_experts=8,
        num_experts_per_tok=2,
        max_position_embeddings=2048,
        initializer_range=0.2,
        num_labels=1,
    )
    replace_model(transformers.Qwen3MoeForSequenceClassification(config), GOLDEN / "qwen3")
    run(ANSWERS_BY_ASSAY, 2)
    run(ANSWERS_BY_TRANSFORMERS)
    check_equal("Qwen3 with experts, against transformers", "expected")


def check_without_template(model: Any, tokenizer: str) -> None:
    """Scores texts, and then conversations in a given template, with a model that has none."""
    name = model.config.model_type
    replace_model(model, ROOT / "target/engines/tokenizers" / tokenizer)
    assert "docs/guide/vllm.md" in run(ANSWERS_BY_ASSAY, 2)
    write_rows()
    assert "--chat-template" in run(ANSWERS_BY_TRANSFORMERS, 1)

    Path("hh.jinja").write_text(HH_TEMPLATE)
    run(ANSWERS_BY_TRANSFORMERS.replace(" >", " --chat-template hh.jinja >"))
    check_equal(f"{name} with a template", "expected", SCORE.replace("\nEND", '\nchat_template = "hh.jinja"\nEND'))

    texts = [f"Cafe\u0301: {text(5 + 20 * number)}\n\n   TL;DR: {text(3)}<|endoftext|>" for number in range(8)]
    Path("rows.jsonl").write_text("".join(json.dumps({"text": each}) + "\n" for each in texts))
    run(ANSWERS_BY_TRANSFORMERS)
    check_equal(f"{name} with texts", "expected")


def check_classic_models() -> None:
    common = {"num_labels": 1, "initializer_range": 0.2}
    gpt2 = transformers.GPT2Config(n_embd=128, n_layer=2, n_head=2, n_positions=512, **common)
    check_without_template(transformers.GPT2ForSequenceClassification(gpt2), "gpt2")

    sizes = {"hidden_size": 128, "intermediate_size": 256, "num_hidden_layers": 2, "num_attention_heads": 2}
    pythia = transformers.GPTNeoXConfig(**sizes, **common)
    check_without_template(transformers.GPTNeoXForSequenceClassification(pythia), "pythia-14m")


@contextlib.contextmanager
def in_new_folder() -> Iterator[None]:
    random.seed(1)
    torch.manual_seed(1)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder, "assay").symlink_to(Path(sys.argv[1]).resolve())
        Path(folder, "scripts").symlink_to(ROOT / "scripts")
        os.environ.update(MODEL=str(MODEL), PATH=f"{folder}:{Path(sys.executable).parent}:{os.environ['PATH']}")
        os.chdir(folder)
        yield


def main() -> None:
    with in_new_folder():
        write_rows()
        check_gemma()
        check_final_pad_token()
        run(ANSWERS_BY_ASSAY)
        check_activation()
        check_other_weights()
        check_experts()
        check_classic_models()


if __name__ == "__main__":
    main()
