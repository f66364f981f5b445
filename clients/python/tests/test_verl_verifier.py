"""The way in which the result of verl's verifier fills the columns of a reward."""

from assay_reward.verl_verifier import numbers_of


def test_a_key_fills_its_column_in_any_letter_case() -> None:
    assert numbers_of({"score": 0.25, "Correct": 1.0}, ["correct"], {}) == {"correct": 1.0}
    assert numbers_of({"score": 0.25}, ["correct", "hard"], {"Hard": 1}) == {"correct": 0.25}


def test_the_score_fills_the_column_that_only_other_rows_have() -> None:
    assert numbers_of({"score": 0.25}, ["correct", "hard"], {"correct": None, "hard": 1}) == {"correct": 0.25}
