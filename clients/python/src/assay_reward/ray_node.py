"""The Ray actor that runs `assay up --cluster` for the bundles of one node, and starts it again if it ends."""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import shutil
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import ray
from ray.util.placement_group import PlacementGroup
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from . import supervisor
from .errors import ServerError
from .lease import private_folder
from .server import command_flags, find_binary

JOB_FILE = "job.json"
POLL_SECONDS = 0.1
RESTART_PAUSE_SECONDS = 5.0
MAX_GPU_WAIT_SECONDS = 300.0
# the smallest amount that Ray assigns, so that it fits beside a trainer's share
GPU_SHARE = 0.0001


@dataclass(frozen=True, slots=True)
class Bundle:
    """A bundle of a placement group."""

    group: PlacementGroup
    index: int

    @property
    def gpus(self) -> int:
        """The number of whole GPUs."""
        return int(self.group.bundle_specs[self.index].get("GPU", 0))

    @property
    def node(self) -> str:
        """The id of its node. It changes if Ray replaces a lost node."""
        return str(ray.util.placement_group_table(self.group)["bundles_to_node_id"][self.index])

    def place(self, remote: Any, **options: Any) -> Any:
        """Makes a task or an actor run in this bundle."""
        strategy = PlacementGroupSchedulingStrategy(self.group, self.index)
        return remote.options(num_cpus=0, scheduling_strategy=strategy, **options)


@dataclass(frozen=True, slots=True, repr=False)
class Job:
    """The settings that all nodes of a cluster share. Some are secret."""

    name: str
    flags: Mapping[str, Any]
    """The flags of `assay up`. `threads` counts those of one replica."""
    start_timeout: float
    first_node: str | None = None
    """The id of the node that runs etcd, once it is chosen."""
    credentials: bytes | None = None
    """The job's file, once the first node has written it."""

    @property
    def uses_gpus(self) -> bool:
        """True if each rank takes a GPU."""
        return self.flags.get("device") == "cuda"

    def capacity(self, bundles: Sequence[Bundle]) -> int:
        """Returns the number of replicas that fit into the bundles of one node."""
        if self.uses_gpus:
            return sum(bundle.gpus for bundle in bundles) // int(self.flags["tensor_parallel"])
        return len(bundles)


class Node:
    """A gateway and its replicas. Ray calls the constructor again when it restarts the actor."""

    def __init__(self, job: Job, bundles: Sequence[Bundle], replicas: int) -> None:
        node = ray.get_runtime_context().get_node_id()
        self._job = job
        self._folder = private_folder() / f"{job.name}-{node[:16]}"
        self._file = self._folder / JOB_FILE
        self._server: subprocess.Popen[bytes] | None = None
        self._failure: str | None = None
        self._is_stopping = threading.Event()
        self._start_lock = threading.Lock()

        if job.credentials is None and node != job.first_node:
            raise ServerError("the node with the job's etcd is lost, and another one cannot take its place")
        self._folder.mkdir(mode=0o700, exist_ok=True)
        if job.credentials is not None:
            self._file.touch(mode=0o600)
            self._file.write_bytes(job.credentials)

        # after the loss of a node, Ray may have moved its bundles to several others
        local = [bundle for bundle in bundles if bundle.node == node]
        threading.Thread(target=self._supervise, args=(local, min(replicas, job.capacity(local))), daemon=True).start()

    def credentials(self) -> bytes:
        """Waits for the file with which other nodes join."""
        while not self._file.exists():
            self._pause()
        return self._file.read_bytes()

    def wait(self, replicas: int) -> dict[str, Any]:
        """Waits until the gateway reaches this many replicas, and returns `urls` and `api_key`."""
        flags = command_flags({"replicas": replicas, "timeout": f"{self._job.start_timeout:.0f}s", "json": True})
        command = [find_binary(), "wait", str(self._folder), *flags]
        # in a Slurm job, the command would expect all nodes in this folder
        variables = {name: value for name, value in os.environ.items() if name != "SLURM_JOB_ID"}
        pipe = subprocess.PIPE
        with subprocess.Popen(command, stdout=pipe, stderr=pipe, text=True, env=variables) as waiter:
            try:
                while True:
                    with contextlib.suppress(subprocess.TimeoutExpired):
                        output, errors = waiter.communicate(timeout=POLL_SECONDS)
                        break
                    self._pause()
            finally:
                waiter.kill()
        if waiter.returncode:
            raise ServerError(errors.strip())
        return dict(json.loads(output))

    def stop(self) -> None:
        """Ends the server, and removes the job's secrets."""
        with self._start_lock:
            self._is_stopping.set()
        if self._server:
            supervisor.stop(self._server, supervisor.MAX_STOP_SECONDS)
        shutil.rmtree(self._folder, ignore_errors=True)

    def _pause(self) -> None:
        if self._failure:
            raise ServerError(f"on {ray.util.get_node_ip_address()}, {self._failure}")
        time.sleep(POLL_SECONDS)

    def _supervise(self, bundles: Sequence[Bundle], replicas: int) -> None:
        flags = {**self._job.flags, "replicas": replicas, "cluster": self._folder, "exit_with_stdin": True}
        flags["advertise"] = ray.util.get_node_ip_address()
        if flags.get("threads"):
            flags["threads"] *= replicas
        variables = {}
        if token := flags.pop("hub_token", None):
            variables["HF_TOKEN"] = token

        while True:
            try:
                if self._job.uses_gpus and "CUDA_VISIBLE_DEVICES" not in variables:
                    variables["CUDA_VISIBLE_DEVICES"] = _find_gpus(bundles)
                self._failure = self._run([find_binary(), "up", *command_flags(flags)], variables)
            except (OSError, ServerError, ray.exceptions.RayError) as error:
                self._failure = str(error)
            if self._is_stopping.wait(RESTART_PAUSE_SECONDS):
                return
            print(f"starting again, because {self._failure}", file=sys.stderr)

    def _run(self, command: Sequence[str], variables: Mapping[str, str]) -> str:
        """Runs the server, and returns the reason of its end."""
        # The server inherits this lock. So one of a killed actor has freed its ports and GPUs before the next starts.
        with (self._folder / "actor.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            with self._start_lock:
                if self._is_stopping.is_set():
                    return "the cluster is closed"
                pipe = subprocess.PIPE
                self._server = subprocess.Popen(
                    command, stdin=pipe, stderr=pipe, env={**os.environ, **variables}, pass_fds=[lock.fileno()]
                )

        last_lines: deque[str] = deque(maxlen=supervisor.MAX_KEPT_LINES)
        with self._server as server:
            for line in server.stderr or ():
                last_lines.append(line.decode(errors="replace").rstrip())
                print(last_lines[-1], file=sys.stderr)
        return supervisor.describe_exit(server.returncode, list(last_lines))


def _find_gpus(bundles: Sequence[Bundle]) -> str:
    """Returns `CUDA_VISIBLE_DEVICES` for the bundles. An actor has only one bundle, so a task asks in each."""
    probe = ray.remote(_assigned_gpus)
    asked = [bundle.place(probe, num_gpus=bundle.gpus if bundle.gpus > 1 else GPU_SHARE).remote() for bundle in bundles]
    try:
        return ",".join(ray.get(asked, timeout=MAX_GPU_WAIT_SECONDS))
    except ray.exceptions.GetTimeoutError:
        for task in asked:
            ray.cancel(task)
        raise ServerError("other actors hold the whole GPUs of the placement group: lower their num_gpus") from None


def _assigned_gpus() -> str:
    return ",".join(map(str, ray.get_gpu_ids()))
