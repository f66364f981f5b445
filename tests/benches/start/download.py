#!/usr/bin/env python3
"""Measures downloads from a hub on 127.0.0.1 that limits each connection, beside huggingface_hub without Xet.

The time runs from a client's first request until all files are in its snapshot. The weights are random bytes.
"""

import argparse
import hashlib
import json
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from importlib.metadata import version
from pathlib import Path

GOLDEN = Path(__file__).resolve().parents[2] / "golden/llama-sharded"
INDEX = "model.safetensors.index.json"
REPO = "owner/name"
COMMIT = "a" * 40
CHUNK_BYTES = 1 << 20


class Hub(ThreadingHTTPServer):
    request_queue_size = 64

    def __init__(self, files: dict[str, bytes], bytes_per_second: float, latency: float) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.files = files
        self.etags = {name: hashlib.sha256(content).hexdigest() for name, content in files.items()}
        self.bytes_per_second = bytes_per_second
        self.latency = latency
        self.request_times: list[float] = []


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: Hub

    def log_message(self, format: str, *args: object) -> None:
        pass

    def do_GET(self) -> None:
        hub = self.server
        hub.request_times.append(time.monotonic())
        time.sleep(hub.latency)

        if self.path.startswith("/api/"):
            tree = [{"type": "file", "path": name, "size": len(hub.files[name]), "oid": COMMIT} for name in hub.files]
            info = {"id": REPO, "sha": COMMIT, "siblings": [{"rfilename": name} for name in hub.files]}
            self.respond(200, memoryview(json.dumps(tree if "/tree/" in self.path else info).encode()), {})
            return

        name = self.path.rpartition("/")[2]
        content = memoryview(hub.files[name])
        headers = {"ETag": f'"{hub.etags[name]}"', "X-Repo-Commit": COMMIT}
        if "Range" not in self.headers:
            self.respond(200, content, headers)
            return

        first, last = self.headers["Range"].removeprefix("bytes=").split("-")
        end = int(last) + 1 if last else len(content)
        headers["Content-Range"] = f"bytes {first}-{end - 1}/{len(content)}"
        self.respond(206, content[int(first) : end], headers)

    do_HEAD = do_GET

    def respond(self, status: int, body: memoryview, headers: dict[str, str]) -> None:
        self.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(body))}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "HEAD":
            return

        due = time.monotonic()
        with suppress(ConnectionError):
            for offset in range(0, len(body), CHUNK_BYTES):
                chunk = body[offset : offset + CHUNK_BYTES]
                due += len(chunk) / self.server.bytes_per_second
                time.sleep(max(0, due - time.monotonic()))
                self.wfile.write(chunk)


def model_files(count: int, megabytes: int) -> dict[str, bytes]:
    shards = [f"model-{number}.safetensors" for number in range(count)]
    tensors = json.loads((GOLDEN / INDEX).read_text())["weight_map"]
    index = {"weight_map": {tensor: shards[number % count] for number, tensor in enumerate(tensors)}}

    small = [GOLDEN / "config.json", *GOLDEN.glob("tokenizer*"), *GOLDEN.glob("*.jinja")]
    weights = {shard: random.randbytes(1_000_000) * (megabytes // count) for shard in shards}
    return {path.name: path.read_bytes() for path in small} | {INDEX: json.dumps(index).encode()} | weights


def seconds_to_download(hub: Hub, command: list[str]) -> float:
    hub.request_times.clear()
    with tempfile.TemporaryDirectory() as cache, tempfile.TemporaryFile("w+") as log:
        snapshot = Path(cache, "hub/models--owner--name/snapshots", COMMIT)
        variables = {"HF_ENDPOINT": f"http://127.0.0.1:{hub.server_port}", "HF_HOME": cache, "XDG_CACHE_HOME": cache}
        with subprocess.Popen(command, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log) as client:
            while True:
                has_ended = client.poll() is not None
                if all((snapshot / name).exists() for name in hub.files):
                    return time.monotonic() - hub.request_times[0]
                if has_ended:
                    log.seek(0)
                    sys.exit(f"{command[0]} has not downloaded all files: {log.read()}")
                time.sleep(0.01)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binaries", nargs="+", help="paths of builds of assay")
    parser.add_argument("--files", type=int, nargs="+", default=[1, 4, 12], help="numbers of shards; the 27B has 12")
    parser.add_argument("--megabytes", type=int, default=1200, help="size of all shards together")
    parser.add_argument("--rate", type=float, default=40, help="limit of each connection, in MB/s")
    parser.add_argument("--latency", type=float, default=0.02, help="seconds before each response")
    args = parser.parse_args()

    clients = {binary: [os.path.abspath(binary), "score", "--model", REPO] for binary in args.binaries}
    program = f"import huggingface_hub; huggingface_hub.snapshot_download({REPO!r})"
    clients[f"huggingface_hub {version('huggingface_hub')}"] = [sys.executable, "-c", program]

    for count in args.files:
        with Hub(model_files(count, args.megabytes), args.rate * 1e6, args.latency) as hub:
            threading.Thread(target=hub.serve_forever, daemon=True).start()
            megabytes = sum(map(len, hub.files.values())) / 1e6
            for name, command in clients.items():
                seconds = seconds_to_download(hub, command)
                print(f"{count:2} files  {seconds:5.1f} s  {megabytes / seconds:4.0f} MB/s  {name}", flush=True)
            hub.shutdown()


if __name__ == "__main__":
    main()
