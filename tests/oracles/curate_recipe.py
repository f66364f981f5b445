#!/usr/bin/env python3
"""Create random data sets in the formats of the hub, and apply recipes/skywork-80k-v0.2.toml to them in plain Python.

    python3 curate_recipe.py DIR SEED ROWS

Writes the recipe's files to DIR, including scores of the reward model, and the expected pairs to expected.jsonl.
balanced.jsonl has the pairs that remain with one pair for each prompt and at most MOST pairs for each source.
"""
import gzip
import hashlib
import json
import random
import re
import sys
from pathlib import Path

WORDS = "write a function that solves the riddle of Élan, and explain it in (very) few lines \n for Ünal".split(" ")
MAGPIE = {
    "magpie_pro_llama3.1": "Magpie-Llama-3.1-Pro-DPO-100K-v0.1",
    "magpie_pro": "Magpie-Pro-DPO-100K-v0.1",
    "magpie_air": "Magpie-Air-DPO-100K-v0.1",
}
MOST = 100
CATEGORIES = ["Math", "Coding & Debugging", "Planning", "Editing", "Role playing"]


def text(most=30):
    return " ".join(random.choices(WORDS, k=random.randrange(1, most)))


def reward():
    return round(random.random(), 2)


def dumps(value):
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"))


def turns(prompt, response):
    return [{"content": prompt, "role": "user"}, {"content": response, "role": "assistant"}]


# === the data sets ===


def magpie(rows):
    return [
        {"instruction": text(), "task_category": random.choice(CATEGORIES), "responses": [text() for _ in range(5)],
         "rewards_armorm": [{"score": reward(), "score_list": [0.1]} for _ in range(5)]}
        for _ in range(rows)
    ]


def ultra(rows):
    return [
        {"instruction": text(), "primary_tag": random.choice(CATEGORIES), "response": text(), "response_base": text(),
         "score": reward(), "score_base": reward(), "quality": None}
        for _ in range(rows)
    ]


def offsetbias(rows):
    return [{"instruction": text(), "output_1": text(), "output_2": text(), "label": random.choice([1, 2])} for _ in range(rows)]


def helpsteer2(rows):
    prompts = [prompt for _ in range(rows // 2) for prompt in [text()] * 2]
    return [{"prompt": prompt, "response": text(), "helpfulness": random.randrange(5), "verbosity": 2} for prompt in prompts]


def wildguardmix(rows):
    prompts = [(text(), random.random() < 0.7, random.choice(["harmful", "unharmful"])) for _ in range(rows // 2)]
    both = [(prompt, kind) for prompt in prompts for kind in ["refusal", "compliance"] if random.random() < 0.9]
    random.shuffle(both)
    return [
        {"prompt": prompt, "adversarial": adversarial, "prompt_harm_label": harm, "response_refusal_label": kind,
         "response": text()}
        for (prompt, adversarial, harm), kind in both
    ]


# === the recipe ===


def extremes(row, responses, rewards, category):
    best, worst = max(rewards), min(rewards)
    if best == worst:
        return []
    total = 0.0
    for one in rewards:
        total += one
    pair = row["instruction"], responses[rewards.index(best)], responses[rewards.index(worst)]
    return [(pair, category, total / len(rewards))]


def pairs_of_magpie(rows):
    return [it for row in rows
            for it in extremes(row, row["responses"], [it["score"] for it in row["rewards_armorm"]], row["task_category"])]


def pairs_of_ultra(rows):
    return [it for row in rows
            for it in extremes(row, [row["response"], row["response_base"]], [row["score"], row["score_base"]], row["primary_tag"])]


def pairs_of_offsetbias(rows):
    return [(row["instruction"], row[f"output_{row['label']}"], row[f"output_{3 - row['label']}"]) for row in rows]


def pairs_of_helpsteer2(rows):
    pairs = []
    for one, other in zip(rows[::2], rows[1::2]):
        better, worse = sorted([one, other], key=lambda row: -row["helpfulness"])
        if better["helpfulness"] > worse["helpfulness"]:
            pairs.append((one["prompt"], better["response"], worse["response"]))
    return pairs


def pairs_of_wildguardmix(rows):
    waiting, pairs = {}, []
    for row in rows:
        if not row["adversarial"]:
            continue
        kinds = waiting.setdefault(row["prompt"], {})
        kinds.setdefault(row["response_refusal_label"], row["response"])
        if len(kinds) == 2:
            order = ["refusal", "compliance"] if row["prompt_harm_label"] == "harmful" else ["compliance", "refusal"]
            pairs.append((row["prompt"], kinds[order[0]], kinds[order[1]]))
            del waiting[row["prompt"]]
    return pairs


def select(found):
    """Return the indices of the selected pairs, for (source, (pair, category, reward)) in order."""
    offsets, shares = {"magpie_air": 0.1, "magpie_pro": 0.05}, {"Math": 0.3, "Coding & Debugging": 0.3}
    pools = {}
    for place, (source, (_, category, reward)) in enumerate(found):
        pools.setdefault(category if category in shares else None, []).append((-(reward - offsets.get(source, 0)), place))
    return {place for category, pool in pools.items()
            for _, place in sorted(pool)[: int(len(pool) * shares.get(category, 0.1))]}


def name_of(pair):
    prompt, chosen, rejected = pair
    return hashlib.sha256(dumps([turns(prompt, "")[:1], chosen, rejected]).encode()).hexdigest()[:32]


def balance(pairs):
    first, names = {}, {}
    for source, pair in pairs:
        first.setdefault(pair[0], (source, pair))
    for source, pair in first.values():
        names.setdefault(source, []).append(name_of(pair))
    few = {name for own in names.values() for name in sorted(own)[:MOST]}
    return [(source, pair) for source, pair in first.values() if name_of(pair) in few]


def ngrams(text):
    words = re.findall(r"(?u)\b\w\w+\b", text.lower())
    return {tuple(words[i : i + 7]) for i in range(len(words) - 6)}


def main(folder, seed, rows):
    random.seed(seed)

    def write(name, lines):
        path = Path(folder, name)
        path.parent.mkdir(parents=True, exist_ok=True)
        text = "".join(dumps(line) + "\n" for line in lines).encode()
        path.write_bytes(gzip.compress(text) if name.endswith(".gz") else text)
        return lines

    found = [("magpie_ultra", it) for it in pairs_of_ultra(write("argilla/magpie-ultra-v0.1/data/train-0.jsonl", ultra(rows)))]
    for source, name in MAGPIE.items():
        found += [(source, it) for it in pairs_of_magpie(write(f"Magpie-Align/{name}/data/train-0.jsonl", magpie(rows)))]
    keep = select(found)
    pairs = [(source, pair) for place, (source, (pair, *_)) in enumerate(found) if place in keep]
    pairs += [("offsetbias", pair) for pair in pairs_of_offsetbias(write("NCSOFT/offsetbias/train.jsonl", offsetbias(rows)))]
    pairs += [("helpsteer2", pair) for pair in pairs_of_helpsteer2(write("nvidia/HelpSteer2/train.jsonl.gz", helpsteer2(rows)))]

    scores = {}
    for pair in pairs_of_wildguardmix(write("allenai/wildguardmix/train/wildguard_train.jsonl", wildguardmix(rows))):
        name = name_of(pair)
        scores.setdefault(name, [reward(), reward()])
        if scores[name][0] > scores[name][1]:
            pairs.append(("wildguard", pair))
    write("wildguard-scores.jsonl", [{"id": name, "scores": both, "tokens": [1, 1]} for name, both in scores.items()])

    evaluation = [random.choice(pairs[: rows // 10])[1][0] if random.random() < 0.5 else text() for _ in range(40)]
    write("allenai/reward-bench/data/filtered-0.jsonl", [{"prompt": prompt, "chosen": "", "rejected": ""} for prompt in evaluation])
    known = set().union(*map(ngrams, evaluation))
    clean = [(source, pair) for source, pair in pairs if source != "magpie_ultra" or not known & ngrams(pair[0])]
    for name, pairs in [("expected.jsonl", clean), ("balanced.jsonl", balance(clean))]:
        write(name, [{"chosen": turns(prompt, chosen), "rejected": turns(prompt, rejected), "source": source}
                     for source, (prompt, chosen, rejected) in pairs])


main(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
