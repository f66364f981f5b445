"""Start etcd, two shard processes and a gateway on loopback. Each shard is a replica of one rank."""
import contextlib
import json
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

REPLICAS = ("a", "b")
START_TIMEOUT_SECONDS = 300


def free_addresses(count: int) -> list[str]:
    with contextlib.ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


@contextlib.contextmanager
def running(name: str, command: list[str]) -> Iterator[subprocess.Popen[bytes]]:
    Path("logs").mkdir(exist_ok=True)
    with open(f"logs/{name}.log", "wb") as log, subprocess.Popen(command, stdout=log, stderr=log) as process:
        try:
            yield process
        finally:
            process.kill()


def ready_replicas(binary: str, endpoint: str) -> int:
    status = subprocess.run([binary, "status", "--json", "--endpoint", endpoint], capture_output=True, text=True)
    if status.returncode != 0:
        return 0
    return sum(model["replicas_ready"] for model in json.loads(status.stdout)["models"])


@contextlib.contextmanager
def serve(binary: str, model: str) -> Iterator[str]:
    """Yield the gateway's endpoint when both replicas are ready."""
    clients, peers, gateway, *shards = free_addresses(3 + len(REPLICAS))
    endpoint = f"http://{gateway}"
    shared = ["--model", model, "--etcd", f"http://{clients}"]

    with contextlib.ExitStack() as stack:
        commands = {
            "etcd": [
                "etcd", "--data-dir", stack.enter_context(tempfile.TemporaryDirectory()),
                "--listen-client-urls", f"http://{clients}", "--advertise-client-urls", f"http://{clients}",
                "--listen-peer-urls", f"http://{peers}", "--initial-advertise-peer-urls", f"http://{peers}",
                "--initial-cluster", f"default=http://{peers}"],
            "gateway": [binary, "gateway", *shared, "--listen", gateway, "--http", "none"],
        }
        for replica, address in zip(REPLICAS, shards):
            commands[f"shard-{replica}"] = [binary, "shard", *shared, "--replica", replica, "--listen", address]
        processes = {name: stack.enter_context(running(name, command)) for name, command in commands.items()}

        deadline = time.monotonic() + START_TIMEOUT_SECONDS
        while ready_replicas(binary, endpoint) < len(REPLICAS):
            ended = [name for name, process in processes.items() if process.poll() is not None]
            if ended or time.monotonic() > deadline:
                raise SystemExit(f"the cluster did not start (ended: {ended}); its logs are in {Path('logs').resolve()}")
            time.sleep(0.5)
        yield endpoint
