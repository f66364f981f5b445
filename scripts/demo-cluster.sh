#!/usr/bin/env bash
# Start etcd, a gateway and two replicas with a process for each rank. Score a file twice, kill a shard during the second
# run, and compare the scores.
#
#     scripts/demo-cluster.sh BINARY MODEL [INPUT] [DEVICE] [FLAGS OF ASSAY SCORE]
#
# MODEL may be a reward file. INPUT is by default a file of generated word problems. DEVICE is as for `assay up --device`.
# $DTYPE is the number format of the shards, such as int16-full.
set -euo pipefail

# small steps, so that even a short file takes many of them
STEP_TOKENS=512

binary=$1 model=$2 input=${3:-} device=${4:-cpu}
model_flag=--model=$model
[[ $model != *.toml ]] || model_flag=--reward=$model
source scripts/cluster.sh

step() { printf '\n==> %s\n' "$*"; }
rows() { awk 'END { print NR }' "$folder/$1.jsonl"; }

# Prints 2, or the next number that divides the model's heads, or 1 for a model that cannot be split.
choose_ranks() {
    local description
    description=$("$binary" inspect "$model_flag" --json) || exit
    python3 -c 'import json, sys; print(json.load(sys.stdin)["tensor_parallel"][:2][-1])' <<<"$description"
}

device_of() { # number of the shard
    local gpus
    case $device in
        cuda) echo "cuda:$1" ;;
        cuda:*,*)
            IFS=, read -ra gpus <<<"${device#cuda:}"
            [ ${#gpus[@]} -eq $((2 * ranks)) ] || fail "DEVICE=$device: name $((2 * ranks)) GPUs, one for each shard"
            echo "cuda:${gpus[$1]}"
            ;;
        cuda:[0-9]*) echo "cuda:$((${device#cuda:} + $1))" ;;
        *) echo "$device" ;;
    esac
}

start_gateway() {
    # without the cache of scores, the second run is computed too
    printf '[limits]\nscore_cache = "0B"\n' >"$folder/gateway.toml"
    start gateway "$binary" gateway --config "$folder/gateway.toml" "$model_flag" --etcd "$etcd" \
        --listen "$gateway" --http none
}

start_shards() {
    local replica rank shard_device shard=0
    local threads=$((($(getconf _NPROCESSORS_ONLN) - 1) / (2 * ranks) + 1))
    for replica in a b; do
        for ((rank = 0; rank < ranks; rank++, shard++)); do
            shard_device=$(device_of $shard)
            start "shard-$replica-$rank" "$binary" shard "$model_flag" --etcd "$etcd" --listen 127.0.0.1:0 \
                --replica $replica --tensor-parallel "$ranks" --ranks "$rank..$((rank + 1))" \
                --device "$shard_device" --threads $threads --max-batch-tokens $STEP_TOKENS ${DTYPE:+"--dtype=$DTYPE"}
        done
    done
}

start_scoring() { # name of the output
    : >"$folder/$1.jsonl"
    "$binary" score --endpoint "$gateway" "${score_flags[@]}" >"$folder/$1.jsonl" &
    scoring=$!
}

# Status 1 means that some rows have no score, such as invalid ones. Both runs must agree on those too.
wait_for_scoring() {
    wait "$scoring" || [ $? -eq 1 ] || fail "$input cannot be scored: the reason is above"
}

kill_last_shard() {
    local last=$((${#pids[@]} - 1))
    { kill -9 "${pids[last]}" && wait "${pids[last]}"; } 2>/dev/null || true
    rows_before_kill=$(rows disturbed)
    printf '\nkill -9 %s (%s), after %s of %s rows\n' "${pids[last]}" "${names[last]}" "$rows_before_kill" "$total_rows"
}

if [ -z "$input" ]; then
    input=$folder/word-problems.jsonl
    python3 demo/problems.py unseen 600 1 >"$input"
fi
score_flags=(--input "$input" "${@:5}")
ranks=$(choose_ranks)
etcd=http://$(free_address)
gateway=$(free_address)

step "Start etcd, a gateway, and two replicas of $model"
[ "$ranks" -eq 2 ] || echo "Two ranks cannot divide this model, so a replica has $ranks."
start_etcd "$etcd"
start_gateway
start_shards
for index in "${!pids[@]}"; do printf '%-10s pid %s\n' "${names[index]}" "${pids[index]}"; done
wait_for_replicas "$binary" "$gateway" 2

step "assay status --endpoint $gateway"
"$binary" status --endpoint "$gateway"

step "Score $input"
start_scoring undisturbed
wait_for_scoring
total_rows=$(rows undisturbed)
head -n 3 "$folder/undisturbed.jsonl"
grep -qE '"status":\[[^]]*"(ok|truncated)"' "$folder/undisturbed.jsonl" || fail "no row of $input has a score"

step "Score it again, and kill a shard in the middle"
start_scoring disturbed
while kill -0 "$scoring" 2>/dev/null && [ "$(rows disturbed)" -lt $((total_rows / 3)) ]; do sleep 0.05; done
kill_last_shard
wait_for_scoring
if [ "$rows_before_kill" -eq "$total_rows" ]; then
    echo "The file is too short to interrupt, so the remaining replica scores it once more."
    start_scoring disturbed
    wait_for_scoring
fi

step "assay status --endpoint $gateway"
"$binary" status --endpoint "$gateway"

# a score is printed with the digits that identify its f32, so equal text means equal bits
step "Compare the two runs"
diff "$folder/undisturbed.jsonl" "$folder/disturbed.jsonl" | head -n 10 || fail "the runs differ"
echo "All $total_rows rows arrived, and every score has the same bits."
if unscored=$(grep -c '"errors":' "$folder/disturbed.jsonl"); then echo "In both runs, $unscored of them lack a score."; fi
if grep -q '"too_long"' "$folder/disturbed.jsonl"; then echo 'FLAGS="--truncate left" scores those that are too long.'; fi
