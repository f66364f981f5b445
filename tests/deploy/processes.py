"""Runs the rendered gateway and shards as processes on loopback. Each sees only the files that its pod mounts."""
import itertools
import os
import re
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

from chart import files, pod_template

KubeObject = dict[str, Any]
Objects = dict[tuple[str, str], KubeObject]

# flags with values that only Kubernetes has
CLUSTER_FLAGS = ("--listen=", "--http=", "--etcd=", "--identity=", "--workers=")
MAX_START_SECONDS = 60
# Each worker of pytest has ports of its own. The kernel gives those from 32,768 to connections, which could take one first.
FIRST_PORT = 12_000 + 1000 * int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
PORTS = itertools.cycle(range(FIRST_PORT, FIRST_PORT + 1000))


class Pod:
    """The file system of a pod below `root`. Every claim holds the folder `claim`."""

    def __init__(self, item: KubeObject, root: Path, claim: Path) -> None:
        template = pod_template(item)
        self.root = root
        self.container = template["spec"]["containers"][0]

        for name, text in files(template).items():
            self.create(f"/etc/assay/config/{name}").write_text(self.moved(text))
        claims = {volume["name"] for volume in template["spec"]["volumes"] if "persistentVolumeClaim" in volume}
        for mount in self.container["volumeMounts"]:
            if mount["name"] in claims:
                self.create(mount["mountPath"]).symlink_to(claim / mount.get("subPath", ""))

    def create(self, path: str) -> Path:
        """Creates the folders above a path of the pod, and returns its place on this machine."""
        place = self.root / path.lstrip("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        return place

    def moved(self, text: str) -> str:
        """Moves the pod's paths in a text below `root`."""
        return re.sub(r"(?<![\w./-])(?=/models/|/etc/assay/)", str(self.root), text)

    def args(self) -> list[str]:
        return [self.moved(arg) for arg in self.container["args"] if not arg.startswith(CLUSTER_FLAGS)]

    def env(self) -> dict[str, str]:
        own = {each["name"]: self.moved(each["value"]) for each in self.container["env"] if "value" in each}
        return {**own, "XDG_CACHE_HOME": str(self.root / "cache")}

    def check_gateway(self) -> None:
        """Checks the settings and the reward files of a gateway, without starting it."""
        settings = self.create("/etc/assay/config/gateway.toml")
        rewards = [arg.removeprefix("--reward=") for arg in self.args() if arg.startswith("--reward=")]
        settings.write_text(f"rewards = {rewards}\n{settings.read_text()}")
        subprocess.run([os.environ["ASSAY"], "config", "check", "gateway", settings], env=self.env(), cwd=self.root, check=True)


def free_address() -> str:
    while True:
        with suppress(OSError), socket.create_server(("127.0.0.1", next(PORTS))) as listener:
            return f"127.0.0.1:{listener.getsockname()[1]}"


def is_open(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as connection:
        return connection.connect_ex((host, int(port))) == 0


def etcd_command(url: str) -> list[str]:
    peer = f"http://{free_address()}"
    return [
        "etcd", f"--listen-client-urls={url}", f"--advertise-client-urls={url}", f"--listen-peer-urls={peer}",
        f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}",
        "--heartbeat-interval=10", "--election-timeout=100", "--logger=zap", "--log-level=error",
    ]


@contextmanager
def running(command: list[str], folder: Path, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    with subprocess.Popen(command, cwd=folder, env=env) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def serve(objects: Objects, folder: Path, claim: Path) -> Iterator[str]:
    """Runs etcd, a gateway and one shard of each model. Yields the gateway's URL."""
    etcd = f"http://{free_address()}"
    gateway = free_address()

    with ExitStack() as stack:
        processes = [stack.enter_context(running(etcd_command(etcd), folder))]
        for (kind, name), item in objects.items():
            if kind == "Deployment":
                command = ["gateway", f"--listen={gateway}"]
            elif kind == "StatefulSet" and name != "assay-etcd":
                command = ["shard", "--listen=127.0.0.1:0", "--threads=1", f"--replica={name}"]
            else:
                continue
            pod = Pod(item, folder / name, claim)
            command = [os.environ["ASSAY"], *command, *pod.args(), "--http=none", f"--etcd={etcd}"]
            processes.append(stack.enter_context(running(command, pod.root, pod.env())))

        deadline = time.monotonic() + MAX_START_SECONDS
        while not is_open(gateway):
            assert all(process.poll() is None for process in processes), "a process has ended: see its output"
            assert time.monotonic() < deadline, "the gateway does not listen"
            time.sleep(0.1)
        yield f"http://{gateway}"
