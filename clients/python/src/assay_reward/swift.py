"""ms-swift: put `import assay_reward.swift` into a file of `--external_plugins`, and pass `--reward_funcs assay`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, ClassVar

from swift.rewards import ORM, orms

from .groups import Batching, episode_row
from .options import call_options
from .rewards import Rewards, is_distributed
from .rows import Messages


class Assay(ORM):  # type: ignore[misc]
    """Scores conversations whose last message is the completion."""

    _options: ClassVar[Mapping[str, Any]] = {}

    def __call__(self, completions: list[str], messages: list[Messages], **columns: Any) -> list[float]:
        """Returns a score for each completion."""
        rewards = Rewards.cached(self._options)
        infos = columns.get("rollout_infos") or [None] * len(messages)
        rows = [
            {**episode_row(turns, (infos[index] or {}).get("num_turns")), **rewards.row_fields(columns, index)}
            for index, turns in enumerate(messages)
        ]
        return rewards.of_all(rows, Batching(is_distributed=is_distributed()), **call_options(columns))


def register(name: str, **options: Any) -> None:
    """Adds a function for `--reward_funcs NAME`. `options` are the common trainer options."""
    # ms-swift logs the name of the class
    orms[name] = type(name, (Assay,), {"_options": options})


orms["assay"] = Assay
