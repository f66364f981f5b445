#!/usr/bin/env python3
"""Evaluate score files with the functions of the package rewardbench.

    scripts/python.sh test tests/oracles/eval_official.py scores.json...

Prints an object for each file: the accuracies of its subsets and, for RewardBench 1, of its sections. The functions are
extracted from their module, because it imports torch and other large packages.
"""
import ast
import json
import math
import sys
from importlib.metadata import distribution
from pathlib import Path

import numpy as np
import pandas as pd

FUNCTIONS = ["calculate_scores_per_section", "reroll_and_score_dataset", "sample_stats", "process_single_model"]


class Dataset:
    """The part of a data set's interface that the functions use."""

    def __init__(self, frame):
        self.frame = frame

    def to_pandas(self):
        return self.frame

    from_pandas = classmethod(lambda cls, frame: cls(frame))
    from_dict = classmethod(lambda cls, columns: cls(pd.DataFrame(columns)))


def taken_out(module, names, scope):
    tree = ast.parse(distribution("rewardbench").locate_file(f"rewardbench/{module}").read_text())
    named = {getattr(node, "name", None) or isinstance(node, ast.Assign) and node.targets[0].id: node for node in tree.body}
    tree.body = [named[name] for name in names]
    exec(compile(tree, module, "exec"), scope)  # the package's own code
    return scope


OFFICIAL = taken_out("utils.py", FUNCTIONS, dict(np=np, pd=pd, math=math, Dataset=Dataset))
CONSTANTS = taken_out("constants.py", ["EXAMPLE_COUNTS", "SUBSET_MAPPING"], {})


def subsets(scores, results):
    frame = pd.DataFrame(dict(subset=scores["subset"], results=results))
    return {subset: float(rows["results"].mean()) for subset, rows in frame.groupby("subset")}


def of_pairs(scores):
    pairs = zip(scores["scores_chosen"], scores["scores_rejected"])
    accuracies = subsets(scores, [int(chosen[0] > rejected[0]) for chosen, rejected in pairs])
    counts, sections = CONSTANTS["EXAMPLE_COUNTS"], CONSTANTS["SUBSET_MAPPING"]
    return accuracies | OFFICIAL["calculate_scores_per_section"](counts, sections, accuracies)


def of_groups(scores):
    flat = [(text, score[0], subset, name)
            for texts, group, subset, name in zip(scores["text"], scores["scores"], scores["subset"], scores["id"])
            for text, score in zip(texts, group)]
    unrolled = Dataset(pd.DataFrame(flat, columns=["text", "scores", "subset", "id"]))
    scored = OFFICIAL["reroll_and_score_dataset"](unrolled, [len(group) for group in scores["scores"]]).frame
    accuracies = subsets(scores, scored["results"])
    ties = [dict(id=name, scores=group, num_correct=right) for subset, name, group, right
            in zip(scores["subset"], scores["id"], scores["scores"], scores["num_correct"]) if subset == "Ties"]
    if ties:
        accuracies["Ties"] = float(OFFICIAL["process_single_model"](ties)[1])
    return accuracies


for file in sys.argv[1:]:
    scores = json.loads(Path(file).read_text())
    print(json.dumps(of_pairs(scores) if "scores_chosen" in scores else of_groups(scores)))
