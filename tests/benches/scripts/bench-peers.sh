#!/usr/bin/env bash
# Compare a binary with all installed peers, and write the results to target/bench.jsonl: the first part of `make bench`.
#
#     tests/benches/scripts/bench-peers.sh BINARY
#
# $PYTHON needs torch and transformers, and uses peft, onnx, onnxruntime, gguf and llama-server if they are there.
# $VLLM names the command of vLLM's build for CPUs, and $BEFORE the binary of an earlier release.
# $VLLM_FLAGS names vLLM's configuration for the RL step, in place of a trial of four.
set -euo pipefail

binary=${1:?name the binary of assay}
python=${PYTHON:-python3}
stage=scripts/stage.sh

export BENCH_RESULTS=$PWD/target/bench.jsonl
mkdir -p target
: >"$BENCH_RESULTS"

if ! "$python" -c 'import torch, transformers' 2>/dev/null; then
    echo "$python lacks torch or transformers: no comparison with other programs" >&2
    exit 0
fi

PYTHONPATH=clients/python/src $stage "an RL step" "$python" tests/benches/score/rl_step.py --assay "$binary" \
    ${VLLM:+--vllm "$VLLM"} ${VLLM_FLAGS:+"--vllm-flags=$VLLM_FLAGS"} ${BEFORE:+--before "$BEFORE"}
$stage "calls with token ids" "$python" tests/benches/score/token_calls.py --assay "$binary"
$stage "prefixes that return" "$python" tests/benches/score/reuse.py --assay "$binary" ${VLLM:+--vllm "$VLLM"}
$stage "a rubric" "$python" tests/benches/score/rubric.py --assay "$binary"
$stage "an encoder model" "$python" tests/benches/scripts/bench-encoder.py "$binary"
$stage DistilBERT "$python" tests/benches/scripts/bench-encoder.py "$binary" \
    distilbert/distilbert-base-uncased-finetuned-sst-2-english --label NEGATIVE
$stage DeBERTa "$python" tests/benches/scripts/bench-encoder.py "$binary" deberta --tokens 3600
if "$python" -c 'import peft' 2>/dev/null; then
    $stage training "$python" tests/benches/scripts/bench-train.py "$binary"
else
    echo "$python lacks peft: no comparison of training" >&2
fi
$stage "conversations and groups" "$python" tests/benches/score/peers.py --assay "$binary"
PYTHONPATH=clients/python/src $stage "the error of bf16" "$python" tests/benches/score/bf16_error.py --assay "$binary"
PYTHONPATH=clients/python/src $stage "the error of int8" "$python" tests/benches/score/int8_error.py --assay "$binary"
