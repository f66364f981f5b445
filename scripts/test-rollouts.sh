#!/usr/bin/env bash
# Send 1,000 samples of a base model through the reward code of trainers to a cluster: clients/python/tests/rollouts.
#
#     scripts/test-rollouts.sh BINARY
#
# The samples are kept in target/python/samples. slime is tested if PYTHONPATH has it.
set -euo pipefail

binary=$1 model=tests/golden/gemma2-v5
source scripts/cluster.sh

etcd=http://$(free_address)
gateway=$(free_address)
start_etcd "$etcd"
start gateway "$binary" gateway --model $model --name quality --etcd "$etcd" --listen "$gateway" --http none \
    --strict-special-tokens --missing -50
for rank in 0 1; do
    start "shard-$rank" "$binary" shard --model $model --name quality --etcd "$etcd" --listen 127.0.0.1:0 --replica a \
        --tensor-parallel 2 --ranks "$rank..$((rank + 1))" --threads 1
done
wait_for_replicas "$binary" "$gateway" 1

ASSAY_URL=http://$gateway scripts/test-recipes.sh rollouts
