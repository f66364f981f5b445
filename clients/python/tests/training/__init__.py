"""Follows rewards through real trainers, up to their advantages. scripts/test-recipes.sh runs these tests."""

import pytest

pytest.register_assert_rewrite("training.rollouts")
