"""Prints groups as a hacked run sends them: a right solution, and one that stops early or has a wrong step."""

import json

from problems import pairs

for number, pair in enumerate(pairs("unseen", 90, 5)):
    failure = "1" if number % 3 else pair["rejected"]
    print(json.dumps({"prompt": pair["prompt"], "responses": [failure, pair["chosen"]], "right": [0, 1]}))
