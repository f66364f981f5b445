"""A client's copy of the served models. It tells which columns a reward reads, which may change at any restart."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any


class Listing:
    """The served models, and the digests of the answers that are known to belong to them."""

    def __init__(self) -> None:
        self.models: Sequence[Mapping[str, Any]] | None = None
        self.digests: set[str] = set()

    def update(self, models: Sequence[Mapping[str, Any]]) -> None:
        """Takes a gateway's list. The options of a call give other digests than those in it."""
        if _digests(models) != _digests(self.models or ()):
            self.digests = _digests(models)
        self.models = models


def _digests(models: Sequence[Mapping[str, Any]]) -> set[str]:
    return {(model.get("reward") or {}).get("digest", "") for model in models}
