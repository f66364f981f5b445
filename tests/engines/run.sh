#!/usr/bin/env bash
# Run judges in the real llama.cpp and vLLM, and reward models in vLLM, also under faults.
#
#     tests/engines/run.sh BINARY
set -euo pipefail

JUDGE=HuggingFaceTB/SmolLM2-135M-Instruct

binary=$1 folder=target/engines
python=$folder/vllm/bin/python

with_engine() { # engine, model, script, flags of the engine
    ENGINE_FLAGS=${4:-${ENGINE_FLAGS:-}} scripts/stage.sh "${3##*/} with $1" tests/engines/with-engine.sh "$1" "$2" "$3" "$binary"
}

with_engine llama.cpp $JUDGE tests/engines/reasoning_guide.py
with_engine vllm $JUDGE tests/engines/reasoning_guide.py
with_engine llama.cpp $JUDGE tests/engines/engine_faults.py "--ctx-size 1024"
with_engine vllm $JUDGE tests/engines/engine_faults.py "--max-num-queued-reqs 3"

# an engine's namespace has no network
for model in openai-community/gpt2 EleutherAI/pythia-14m; do
    $folder/vllm/bin/hf download --quiet $model config.json tokenizer.json tokenizer_config.json \
        --local-dir "$folder/tokenizers/${model#*/}"
done
with_engine vllm tests/golden/gemma2-v5 tests/engines/vllm_guide.py
with_engine vllm tests/golden/gemma2-v5 tests/engines/vllm_ranks.py "--data-parallel-size 2"

$python tests/engines/spread_model.py $folder/spread
with_engine vllm $folder/spread tests/engines/vllm_bf16.py "--dtype bfloat16"

$python tests/engines/vllm_fitted.py "$binary" $folder/fitted
documented_flags=$(sed -n 's/^vllm serve my-head //p' docs/reference/training.md | tr -d "'")
with_engine vllm $folder/fitted tests/engines/vllm_fitted.py "--dtype bfloat16 --max-model-len 256 $documented_flags"
