"""A cluster inside a Ray job: divides the replicas over the nodes, starts their actors, and ends them."""

from __future__ import annotations

import atexit
import logging
import os
import time
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import ray

from .errors import ServerError
from .lease import MAX_RELEASE_SECONDS, ServerHandle
from .ray_node import Bundle, Job, Node
from .server import split_options

MAX_START_SECONDS = 1800.0
MAX_SILENT_SECONDS = 10.0
OWN_OPTIONS = frozenset({"advertise", "cluster", "key", "keys", "listen", "port"})


class Cluster(ServerHandle):
    """The actors of a cluster. They run until `release`, or until the process that has started them ends."""

    def __init__(self, model: str | os.PathLike[str], options: Mapping[str, Any]) -> None:
        if not ray.is_initialized():
            raise ServerError("this process is not connected to Ray: call ray.init() first")
        if own := options.keys() & OWN_OPTIONS:
            raise TypeError(f"a cluster in Ray chooses its own addresses and key: leave out {', '.join(sorted(own))}")
        if options.get("device") not in (None, "cpu", "cuda"):
            raise ValueError(f"device is {options['device']!r}, but Ray assigns the GPUs: pass 'cuda' or 'cpu'")

        # an actor has a working directory of its own
        model = os.path.expanduser(model)
        model = os.path.abspath(model) if os.path.exists(model) else model
        flags, self._client_options = split_options(model, options)
        if flags.get("device") != "cuda" and not flags.get("threads"):
            flags["threads"] = flags["tensor_parallel"]
        start_timeout = flags.pop("start_timeout", MAX_START_SECONDS)
        self._job = Job(f"assay-{uuid.uuid4().hex[:12]}", {"log": "warn", **flags}, start_timeout)
        self._nodes: list[Any] = []
        self._own_group: Any = None
        self._owner = _current_owner()
        atexit.register(self.release)

    def reserve(self, replicas: int) -> Any:
        """Creates a placement group with a bundle for each replica. It is removed with the cluster."""
        flags = self._job.flags
        resources = {"GPU": flags["tensor_parallel"]} if self._job.uses_gpus else {"CPU": flags["threads"]}
        self._own_group = ray.util.placement_group([resources] * replicas)
        return self._own_group

    def start(self, bundles: Sequence[Bundle], replicas: int | None) -> dict[str, Any]:
        """Waits until the replicas serve, by default as many as fit. Returns the arguments of a client."""
        try:
            shares = self._divide(bundles, replicas)
            first_bundles, _ = shares[0]
            job = replace(self._job, first_node=first_bundles[0].node)
            for index, (local, count) in enumerate(shares):
                # the second thread lets `stop` interrupt a start
                actor = local[0].place(ray.remote(Node), name=f"{job.name}-{index}", max_restarts=-1, max_concurrency=2)
                self._nodes.append(actor.remote(job, local, count))
                if index == 0:
                    job = replace(job, credentials=ray.get(self._nodes[0].credentials.remote()))

            total = sum(count for _, count in shares)
            gateways = ray.get([node.wait.remote(total) for node in self._nodes])
        except BaseException as error:
            self.release()
            if isinstance(error, ray.exceptions.RayTaskError):
                raise error.cause from None
            raise
        urls = [url for gateway in gateways for url in gateway["urls"]]
        return {**self._client_options, "url": urls, "key": gateways[0]["api_key"]}

    def check(self) -> None:
        """Raises ServerError after `release`. Any other loss may pass, because actors restart."""
        if not self._nodes:
            raise ServerError("the client is closed, and with it the cluster: call serve() again")

    def release(self) -> None:
        """Ends all processes, and frees their resources."""
        atexit.unregister(self.release)
        nodes, self._nodes = self._nodes, []
        if not ray.is_initialized() or _current_owner() != self._owner:
            return

        # the others need the first node's etcd to leave
        for part in (nodes[1:], nodes[:1]):
            if part:
                ray.wait([node.stop.remote() for node in part], num_returns=len(part), timeout=MAX_RELEASE_SECONDS)
        for node in nodes:
            ray.kill(node)
        if self._own_group:
            ray.util.remove_placement_group(self._own_group)

    def _divide(self, bundles: Sequence[Bundle], replicas: int | None) -> list[tuple[list[Bundle], int]]:
        """Returns the bundles and the number of replicas of each node that gets any."""
        by_node: dict[str, list[Bundle]] = {}
        for bundle in bundles:
            _wait_for_room(bundle.group, self._job.start_timeout)
            if bundle.gpus or not self._job.uses_gpus:
                by_node.setdefault(bundle.node, []).append(bundle)

        capacity = sum(map(self._job.capacity, by_node.values()))
        remaining = replicas or max(capacity, 1)
        if remaining > capacity:
            raise ValueError(
                f"the placement group has room for {capacity} of {remaining} replicas: "
                "each needs a whole GPU for each rank on one node, or on CPUs a bundle"
            )

        shares = []
        for local in by_node.values():
            if count := min(remaining, self._job.capacity(local)):
                shares.append((local, count))
                remaining -= count
        return shares


def _wait_for_room(group: Any, timeout: float) -> None:
    """Waits until Ray has placed a group. Short waits let Ctrl-C through."""
    start = time.monotonic()
    has_warned = False
    while not group.wait(1):
        waited = time.monotonic() - start
        problem = f"Ray has found no room for {group.bundle_specs} in {waited:.0f} s"
        if waited >= timeout:
            raise ServerError(f"{problem}: add nodes, or ask for fewer replicas or ranks")
        if waited >= MAX_SILENT_SECONDS and not has_warned:
            has_warned = True
            logging.getLogger("assay_reward").warning("%s: still waiting, see `ray status`", problem)


def _current_owner() -> tuple[int, str, str]:
    """Identifies this process and its connection to Ray. Handles are invalid in a fork, and after `ray.shutdown`."""
    context = ray.get_runtime_context()
    return os.getpid(), context.get_node_id(), context.get_job_id()
