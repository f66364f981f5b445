"""Tests the client with a published cross-encoder, which the real `assay` downloads from the hub."""

from __future__ import annotations

import json
import os
import urllib.request

import pytest

from assay_reward import serve
from served import ROOT

MODEL = "cross-encoder/ms-marco-MiniLM-L6-v2"


def skip_without_hub() -> None:
    hub = os.environ.get("HF_ENDPOINT", "https://huggingface.co")
    try:
        urllib.request.urlopen(f"{hub}/{MODEL}/resolve/main/config.json", timeout=60).close()
    except OSError as error:
        pytest.skip(f"NOT TESTED: {MODEL} cannot be downloaded: {error}")


@pytest.mark.usefixtures("command")
def test_a_published_cross_encoder_has_the_logits_of_transformers() -> None:
    skip_without_hub()
    expected = json.loads((ROOT / "tests/golden/encoders/published.json").read_text())[0]["rows"][:2]
    responses = [pair["row"]["responses"][0] for pair in expected]

    with serve(MODEL, progress=False) as client:
        results = client.score(prompt=expected[0]["row"]["prompt"], responses=responses)

    assert [result.score for result in results] == pytest.approx([pair["logits"][0] for pair in expected], abs=5e-5)
    assert [result.tokens for result in results] == [len(pair["input_ids"]) for pair in expected]
