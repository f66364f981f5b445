"""Starts the processes of a server or a cluster on loopback, and calls their gateway."""

import json
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

Json = dict[str, Any]

POLL_SECONDS = 0.05
CALL_SECONDS = 240
STOP_SECONDS = 30
KEPT_LOG_LINES = 60


def report(**finding: object) -> None:
    print(json.dumps(finding), flush=True)


def free_address() -> str:
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return f"127.0.0.1:{listener.getsockname()[1]}"


class Gateway:
    """A client of the REST API."""

    def __init__(self) -> None:
        self.address = free_address()
        self.opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))

    def call(self, path: str, body: Json | None = None, tenant: str = "trial") -> Any:
        headers = {"content-type": "application/json", "x-assay-tenant": tenant, "x-assay-timeout": str(CALL_SECONDS)}
        data = None if body is None else json.dumps(body).encode()
        request = urllib.request.Request(f"http://{self.address}{path}", data, headers)
        try:
            with self.opener.open(request, timeout=2 * CALL_SECONDS) as reply:
                return json.load(reply)
        except urllib.error.HTTPError as error:
            raise RuntimeError(f"{path}: {error}: {error.read().decode()}") from None

    def score(self, rows: list[Json], tenant: str = "trial") -> list[Json]:
        """Returns the result of each conversation. Fails unless all have a score."""
        items = self.call("/assay/v1/score", {"items": rows}, tenant)["items"]
        results: list[Json] = [result for item in items for result in item["results"]]
        for result in results:
            if result["status"] != "ok":
                raise RuntimeError(f"a conversation has no score: {result}")
        return results

    def ready_replicas(self) -> int:
        try:
            return int(self.call("/assay/v1/models")["models"][0]["replicas_ready"])
        except (OSError, RuntimeError):  # it does not listen yet
            return 0


class Processes:
    """Named processes. At the end of a `with` block they are stopped, and their logs are reported."""

    def __init__(self, assay: str) -> None:
        self.assay = assay
        self.temporary = tempfile.TemporaryDirectory()
        self.folder = Path(self.temporary.name)
        self.running: dict[str, subprocess.Popen[bytes]] = {}

        # a repeated conversation must be computed again
        self.settings = self.folder / "settings.toml"
        self.settings.write_text('[limits]\nscore_cache = "0B"\n')

    def __enter__(self) -> "Processes":
        return self

    def __exit__(self, *_: object) -> None:
        for name, process in reversed(self.running.items()):
            process.terminate()
            try:
                report(stopped=name, status=process.wait(STOP_SECONDS))
            except subprocess.TimeoutExpired:
                report(stopped=name, status=None)
                process.kill()
        for log in sorted(self.folder.glob("*.log")):
            report(log=log.stem, lines=log.read_text(errors="replace").splitlines()[-KEPT_LOG_LINES:])
        self.temporary.cleanup()

    def start(self, name: str, *words: object) -> None:
        with open(self.folder / f"{name}.log", "a") as log:
            self.running[name] = subprocess.Popen([str(word) for word in words], stdout=log, stderr=log)

    def kill(self, name: str) -> None:
        process = self.running.pop(name)
        process.kill()
        process.wait()

    def start_gateway(self, command: str, model: Path, *flags: object) -> Gateway:
        """Starts `assay up` or `assay gateway`."""
        gateway = Gateway()
        listening = ["--listen", gateway.address, "--http", "none", "--config", self.settings, "--log", "info"]
        self.start(command, self.assay, command, "--model", model, *listening, *flags)
        return gateway

    def start_shard(self, name: str, model: Path, *flags: object) -> None:
        self.start(name, self.assay, "shard", "--model", model, "--listen", "127.0.0.1:0", "--log", "info", *flags)

    def start_etcd(self) -> str:
        """Returns its URL."""
        url = f"http://{free_address()}"
        peer_url = f"http://{free_address()}"
        clients = ["--listen-client-urls", url, "--advertise-client-urls", url]
        peers = ["--listen-peer-urls", peer_url, "--initial-advertise-peer-urls", peer_url]
        cluster = ["--initial-cluster", f"default={peer_url}", "--data-dir", self.folder / "etcd"]
        self.start("etcd", "etcd", *clients, *peers, *cluster, "--log-level", "error")
        return url

    def wait_until(self, is_done: Callable[[], bool]) -> None:
        """Waits as long as all processes run. run.py limits the time."""
        while not is_done():
            for name, process in self.running.items():
                if process.poll() is not None:
                    log = (self.folder / f"{name}.log").read_text(errors="replace")
                    raise RuntimeError(f"{name} has ended with status {process.returncode}: {log[-1000:]}")
            time.sleep(POLL_SECONDS)
