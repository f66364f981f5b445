"""The way in which the result of verl's verifier fills the columns of a reward."""

from assay_reward.rewards import Rewards
from assay_reward.verl_verifier import numbers_of
from fake import Gateway


def test_a_key_fills_its_column_in_any_letter_case() -> None:
    assert numbers_of({"score": 0.25, "Correct": 1.0}, ["correct"], {}) == {"correct": 1.0}
    assert numbers_of({"score": 0.25}, ["correct", "hard"], {"Hard": 1}) == {"correct": 0.25}


def test_the_score_fills_the_column_that_only_other_rows_have() -> None:
    assert numbers_of({"score": 0.25}, ["correct", "hard"], {"correct": None, "hard": 1}) == {"correct": 0.25}


def test_the_score_follows_a_renamed_column_and_replaces_no_data(gateway: Gateway) -> None:
    rewards = Rewards({"url": gateway.url})
    with rewards.client as client:
        for columns, filled in [(["right"], "right"), (["correct"], "correct"), ([], "right"), (["right"], "right")]:
            gateway.models[0]["number_columns"] = [*columns, "hard"]
            client.models()
            served = rewards.served
            assert numbers_of({"score": 2}, served.number_columns, {"hard": 1}, served.removed_columns) == {filled: 2}
