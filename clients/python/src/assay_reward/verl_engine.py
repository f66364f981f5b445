"""The engine `assay` of verl's reward model. verl imports this module through the entry point `verl.plugins`.

All of verl's replicas form one cluster. The reward function finds it through a named actor, and bypasses verl's router,
which knows no key, turns every error into a 500, and keeps sending to a lost node.
"""

from __future__ import annotations

import asyncio
import functools
from typing import Any, ClassVar

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy
from verl.experimental.reward_loop.reward_manager import register
from verl.single_controller.ray import RayResourcePool
from verl.workers.rollout.replica import RolloutMode, RolloutReplica, RolloutReplicaRegistry

from .client import Client
from .ray_cluster import Cluster
from .ray_node import Bundle
from .verl_manager import RewardManager


class Directory:
    """The actor that tells reward workers the URLs and the key. Ray would log them as part of a `runtime_env`."""

    def __init__(self, options: dict[str, Any]) -> None:
        self._options = options

    def client_options(self) -> dict[str, Any]:
        """Returns the arguments of a client."""
        return self._options


class Replica(RolloutReplica):  # type: ignore[misc]
    """A share of the reward pool. The last one that gets its bundles starts the cluster, and sleeps and wakes it."""

    # verl creates all replicas of a model, in order, before it initializes any
    _latest_peers: ClassVar[list[Replica]] = []

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        if not self.is_reward_model:
            raise ValueError("the engine assay does not generate: name it only in reward.reward_model.rollout.name")
        if self.nnodes > 1 or self.config.pipeline_model_parallel_size > 1:
            raise ValueError("a replica of the engine assay has one node and no pipeline: lower its parallel sizes")

        if self.replica_rank == 0:
            Replica._latest_peers = []
        self._peers = Replica._latest_peers
        self._peers.append(self)
        self._bundles: list[Bundle] = []
        self._sleeper: Client | None = None

    async def init_colocated(self, resource_pool: Any) -> None:
        """Takes this replica's part of a pool, which the trainer may share."""
        self.rollout_mode = RolloutMode.COLOCATED
        self._bundles = _bundles_of(resource_pool)[resource_pool.start_bundle_index :][: self.world_size]
        await self.launch_servers()

    async def init_standalone(self) -> None:
        """Reserves GPUs for this replica alone."""
        self.rollout_mode = RolloutMode.STANDALONE
        self._bundles = _bundles_of(RayResourcePool([self.world_size], max_colocate_count=1))
        await self.launch_servers()

    async def launch_servers(self) -> None:
        """Starts the cluster, if all replicas have their bundles."""
        if not all(peer._bundles for peer in self._peers):
            return

        flags = {"device": "cuda", **(self.config.engine_kwargs.get("assay") or {})}
        flags["tensor_parallel"] = self.config.tensor_model_parallel_size
        bundles = [bundle for peer in self._peers for bundle in peer._bundles]
        cluster = Cluster(self.model_config.local_path, flags)
        options = await asyncio.to_thread(cluster.start, bundles, len(bundles) // flags["tensor_parallel"])

        # the job ends with this node anyway
        here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=False)
        actor = ray.remote(Directory).options(name=_directory_name(), num_cpus=0, scheduling_strategy=here)
        self._directory = actor.remote(options)
        for index, peer in enumerate(self._peers):
            peer._server_address = options["url"][index % len(options["url"])].removeprefix("http://")
        if self.config.free_cache_engine and self.rollout_mode == RolloutMode.COLOCATED:
            self._sleeper = Client(**options)

    async def sleep(self) -> None:
        """Frees the GPUs for the trainer."""
        if self._sleeper:
            await asyncio.to_thread(self._sleeper.sleep)

    async def wake_up(self) -> None:
        """Loads the weights again."""
        if self._sleeper:
            await asyncio.to_thread(self._sleeper.wake)


@functools.cache
def client_options(router_address: str) -> dict[str, Any]:
    """Returns the arguments of a client for the cluster behind verl's router; none if another engine runs there."""
    if not ray.is_initialized():
        return {}
    try:
        directory = ray.get_actor(_directory_name())
    except ValueError:
        return {}
    # `ray.get` warns in an asynchronous actor
    return dict(directory.client_options.remote().future().result())


def _directory_name() -> str:
    return f"assay-verl-{ray.get_runtime_context().get_job_id()}"


def _bundles_of(pool: Any) -> list[Bundle]:
    return [Bundle(group, index) for group in pool.get_placement_groups() for index in range(group.bundle_count)]


RolloutReplicaRegistry.register("assay", lambda: Replica)
register("assay")(RewardManager)
