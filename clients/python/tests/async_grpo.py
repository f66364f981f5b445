"""Stand-ins for the parts of TRL's `AsyncGRPOTrainer` that need a GPU: vLLM, weight transfer and FlashAttention."""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, patch

from trl.trainer import async_grpo_trainer

MAX_MODEL_LENGTH = 512


@contextlib.contextmanager
def without_gpu(generate: Callable[[list[int]], list[int]]) -> Iterator[str]:
    """Yields the URL of a generation server. `generate` returns the tokens that follow a prompt."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.reply({"data": [{"max_model_len": MAX_MODEL_LENGTH}]})

        def do_POST(self) -> None:
            ids = generate(json.loads(self.rfile.read(int(self.headers["content-length"])))["prompt"])
            # about the probability under a random policy; TRL does not train on tokens with a very different one
            tops = [{f"token_id:{token}": -5.5} for token in ids]
            logprobs = {"token_logprobs": [-5.5] * len(ids), "top_logprobs": tops}
            self.reply({"choices": [{"token_ids": ids, "logprobs": logprobs}]})

        def reply(self, body: object) -> None:
            # the end of the training cancels the open requests
            with contextlib.suppress(ConnectionError):
                self.send_response(200)
                self.send_header("content-type", "application/json")
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

        def log_message(self, *_: Any) -> None: ...

    # no advantage depends on attention, so the stand-in only keeps the shape
    kernel = SimpleNamespace(flash_attn_varlen_func=lambda query, *_, **__: query)
    stand_ins: dict[str, Any] = {
        "WeightTransferClient": MagicMock(),
        "_flash_attn": lambda _: kernel,
        "get_peak_flops_per_device": lambda *_: None,
    }
    with patch.multiple(async_grpo_trainer, **stand_ins), ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def trained_samples(trainer: Any) -> list[dict[str, Any]]:
    """Trains, and returns the samples that TRL has put into batches."""
    collator = async_grpo_trainer.DataCollatorForRollout
    with patch.object(collator, "torch_call", autospec=True, side_effect=collator.torch_call) as collate:
        trainer.train()
    return [sample for call in collate.call_args_list for [row] in call.args[1] for sample in row.samples]
