#!/usr/bin/env bash
# Measure the throughput of a cluster relative to `assay score`, on loopback, with the release binary.
#
#     tests/benches/scripts/bench-cluster.sh BINARY MODEL
set -euo pipefail

binary=$1 model=$2
source scripts/cluster.sh

seconds() { # command...
    local start=$EPOCHREALTIME
    "$@" >/dev/null 2>&1
    python3 -c "print($EPOCHREALTIME - $start)"
}

gateway=$(free_address)
echo "load of the machine: $(cut -d' ' -f1-3 /proc/loadavg)"
python3 - >"$folder/input.jsonl" <<'END'
import json, random
random.seed(1)
for _ in range(1000):
    print(json.dumps({"input_ids": [random.randrange(10, 700) for _ in range(300)]}))
END
# the input is scored three times, so both caches have to be off
printf '[limits]\nscore_cache = "0B"\n' >"$folder/up.toml"
start up "$binary" up --config "$folder/up.toml" --prefix-cache 0 --model "$model" --listen "$gateway" --http none
wait_for_replicas "$binary" "$gateway" 1
best_local=1e9 best_remote=1e9
for _ in 1 2 3; do
    local_run=$(seconds "$binary" score --prefix-cache 0 --model "$model" --input "$folder/input.jsonl" --output "$folder/local.jsonl")
    remote_run=$(seconds "$binary" score --endpoint "$gateway" --input "$folder/input.jsonl" --output "$folder/remote.jsonl")
    best_local=$(python3 -c "print(min($best_local, $local_run))")
    best_remote=$(python3 -c "print(min($best_remote, $remote_run))")
done
cmp "$folder/local.jsonl" "$folder/remote.jsonl"
python3 -c "print('%-58s %7.3f (best of 3: %.2f s and %.2f s, outputs are equal)' % (
    'throughput through a cluster / assay score', $best_local / $best_remote, $best_local, $best_remote))"
