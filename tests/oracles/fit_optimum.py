#!/usr/bin/env python3
"""Print the distance of the head of `assay fit` from scikit-learn's optimum on the same features, relative to its norm.

    ./fit_optimum.py FOLDER L2

For the mean loss of n pairs and the penalty L2 / 2 |w|^2, the optimum is that of a logistic regression without an
intercept on the feature differences and their negatives, with C = 1 / (2 n L2).
"""
import json
import sys
from pathlib import Path

import numpy as np
from sklearn.linear_model import LogisticRegression

folder, l2 = Path(sys.argv[1]), float(sys.argv[2])
rows = [json.loads(line)["features"] for line in (folder / "features.jsonl").open()]
features = np.array(rows, dtype=np.float32).astype(np.float64)  # pairs, responses, hidden
scale = 1 / features.reshape(-1, features.shape[-1]).std(axis=0)
differences = (features[:, 0] - features[:, 1]) * scale
count = len(differences)
model = LogisticRegression(C=1 / (2 * count * l2), fit_intercept=False, solver="newton-cholesky", tol=1e-12, max_iter=1000)
model.fit(np.concatenate([differences, -differences]), np.repeat([1, 0], count))
expected = model.coef_[0] * scale

head = json.loads((folder / "model.safetensors.index.json").read_text())["weight_map"]["score.weight"]
data = (folder / head).read_bytes()
found = np.frombuffer(data[8 + int.from_bytes(data[:8], "little"):], dtype=np.float32)
print(np.linalg.norm(found - expected) / np.linalg.norm(expected))
