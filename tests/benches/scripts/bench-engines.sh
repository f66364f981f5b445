#!/usr/bin/env bash
# Time an RL step in vLLM, with and without a gateway: `make bench-engines`.
#
#     tests/benches/scripts/bench-engines.sh BINARY
set -euo pipefail

model=target/engines/spread
[ -f $model/pool.jsonl ] ||
    tests/engines/with-engine.sh vllm HuggingFaceTB/SmolLM2-135M-Instruct tests/engines/spread_model.py $model
ENGINE_FLAGS="--dtype bfloat16" tests/engines/with-engine.sh vllm $model tests/engines/vllm_overhead.py "$1"
