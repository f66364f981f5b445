#!/usr/bin/env bash
# Make a reward model as docs/guide/train.md describes: train with three sources, use this model to filter the fourth, and train
# with all of them.
#
#     scripts/curate-demo.sh BINARY MODEL
#
# The sources are generated word problems. In the fourth, every third pair has the wrong solution as the chosen one.
# MODEL is the one that is trained. The files stay in target/curate-demo. PYTHON is the interpreter.
set -euo pipefail

binary=$1 model=$2 folder=$PWD/target/curate-demo python=${PYTHON:-python3}
rm -rf "$folder"
mkdir -p "$folder/data"

seed=10
for source in first second third fourth; do
    seed=$((seed + 1))
    "$python" demo/problems.py one 150 $seed >"$folder/data/$source.jsonl"
    printf '[[sources]]\nname = "%s"\nform = "pairs"\nfiles = ["%s.jsonl"]\n\n' $source $source >>"$folder/recipe.toml"
done
awk 'NR % 3 == 0 { sub(/"chosen"/, "\"other\""); sub(/"rejected"/, "\"chosen\""); sub(/"other"/, "\"rejected\"") } { print }' \
    "$folder/data/fourth.jsonl" >"$folder/swapped.jsonl"
mv "$folder/swapped.jsonl" "$folder/data/fourth.jsonl"
printf '[[steps]]\nsources = ["fourth"]\nprefer.scores = "fourth-scores.jsonl"\n' >>"$folder/recipe.toml"

curate() { "$binary" curate "$folder/recipe.toml" --data "$folder/data" "$@"; }
train() { "$binary" train --model "$model" --pairs "$folder/$1/pairs.jsonl" --output "$folder/$2" --layers 2 --epochs 1; }

echo "==> pairs of three sources" >&2
curate --without fourth --output "$folder/others"
echo "==> the first model" >&2
train others first
echo "==> all pairs; the first model filters the fourth source" >&2
curate --output "$folder/all" --model "$folder/first"
echo "==> the second model" >&2
train all second
echo "The model card's question, with the right answer and with a wrong one:"
"$binary" score --model "$folder/second" --input docs/model-card.jsonl
