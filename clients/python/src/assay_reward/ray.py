"""Starts a cluster inside a Ray job. It needs `assay-reward[ray]` and etcd on every node."""

from __future__ import annotations

import os
from typing import Any

from .client import Client
from .ray_cluster import Cluster
from .ray_node import Bundle


def serve(
    model: str | os.PathLike[str],
    *,
    replicas: int | None = None,
    tensor_parallel: int = 1,
    placement_group: Any = None,
    **options: Any,
) -> Client:
    """Starts a gateway and replicas on each node that it uses, waits until all are ready, and returns a client.

    Copies of the client work in any task or actor.
    The cluster ends when the original client is closed, or when this process ends.

    Args:
        model: owner/name on the hub, or a folder or a reward file that every node has.
        replicas: the number of copies of the model; by default one, or as many as `placement_group` holds.
        tensor_parallel: the number of ranks in each replica. All ranks of a replica run on one node.
        placement_group: the group whose GPUs are used; on CPUs, each bundle holds a replica. Ray may place other actors
            on the same GPUs. By default the cluster reserves a group of its own.
        options: options of `Client` and flags of `assay up`, such as `device="cuda"`. Give files by absolute paths.
            `threads` is the number of threads of each replica. On CPUs, the default is one thread for each rank.
            `start_timeout` limits the wait for Ray's resources, and then the wait for the replicas. The default is
            1,800 seconds for each wait.

    Raises:
        ServerError: Ray cannot provide the resources in time, or a node cannot start. The message is the server's own.
    """
    if tensor_parallel < 1 or (replicas is not None and replicas < 1):
        raise ValueError(
            f"replicas is {replicas} and tensor_parallel is {tensor_parallel}, but each must be at least 1"
        )

    cluster = Cluster(model, {**options, "tensor_parallel": tensor_parallel})
    group = placement_group or cluster.reserve(replicas or 1)
    client = Client(**cluster.start([Bundle(group, index) for index in range(group.bundle_count)], replicas))
    client._lease = cluster
    return client
