"""The reward manager `assay` of verl. It reads the prompt in `raw_prompt`, and decodes with special tokens.

verl's own managers pass no prompt, remove the tokens around some policies' reasoning, and need columns that its default
trainer does not give to a reward model.
"""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import Any

from omegaconf import OmegaConf
from verl.experimental.reward_loop.reward_manager.base import RewardManagerBase
from verl.trainer.ppo.reward import load_reward_manager
from verl.utils.reward_score import default_compute_score

from .arrow import without_added_nulls
from .columns import TURNS_FIELD, find_column_in_any_case
from .policy import TURNS_OF_ONE_ANSWER, Policy, check_turns, opened_reasoning, splits_turns
from .rewards import Rewards, log
from .rows import Messages
from .verl import _rewards
from .verl_verifier import numbers_of, verify

OWN_FUNCTION = "pkg://assay_reward.verl"
MAX_PREFILL_TOKENS = 128


class RewardManager(RewardManagerBase):  # type: ignore[misc]
    """Scores rollouts. `reward.reward_kwargs` has the common trainer options.

    A `reward.custom_reward_function` is a verifier: its result fills the number columns of the reward. Without one,
    verl's default verifier runs if a part reads a column that the data lacks.
    """

    def __init__(self, config: Any, tokenizer: Any, compute_score: Any = None, **arguments: Any) -> None:
        super().__init__(config, tokenizer, _verifier(config, tokenizer, compute_score))
        function = config.reward.custom_reward_function
        self._names_verifier = function.path not in (None, OWN_FUNCTION)
        # verl passes the options of a verifier to that function
        of_function = {} if self._names_verifier else _options_in(function)
        self._options = {**of_function, **_options_in(config.reward), **arguments}
        self._policy = Policy(tokenizer)
        self._failures = 0

    async def run_single(self, data: Any) -> dict[str, Any]:
        """Returns the reward of a rollout. Of several sequences, the last one counts, as in verl's managers."""
        try:
            return await self._score(data[-1:][0])
        except Exception as error:
            # verl's default trainer drops the rollout and pads the batch, and no metric of the step shows that
            self._failures += 1
            message = "rollouts without a reward in this worker: %d; if verl continues, it trains without them: %r"
            log.warning(message, self._failures, error)
            raise

    async def _score(self, rollout: Any) -> dict[str, Any]:
        columns = rollout.non_tensor_batch
        if "raw_prompt" not in columns:
            raise KeyError("verl has passed no raw_prompt: set data.return_raw_chat=True")
        rewards = _rewards(self._options)
        await rewards.fetch_served()
        turns = int(columns.get(TURNS_FIELD, 0))
        check_turns(rewards.policy_format({}), turns)

        extra_info = dict(columns.get("extra_info") or {})
        reference = {"ground_truth": (columns.get("reward_model") or {}).get("ground_truth")}
        verdict: dict[str, Any] = {}
        if self._names_verifier or _lacks_number(rewards, reference | extra_info):
            text = self.tokenizer.decode(_token_ids(rollout)[1], skip_special_tokens=True)
            try:
                verdict = await verify(self.compute_score, text, columns)
            except NotImplementedError as error:
                if self._names_verifier:
                    raise
                names = ", ".join(f"extra_info.{name}" for name in rewards.served.required_columns)
                raise NotImplementedError(f"{error}: if such rows need no verifier, set their {names} to 0") from error
            extra_info |= numbers_of(verdict, rewards.served.number_columns, extra_info, rewards.served.removed_columns)

        row = {
            **without_added_nulls({"prompt": list(columns["raw_prompt"])}),
            "responses": [self._response(rewards, rollout)],
            TURNS_FIELD: turns,
            **rewards.row_fields(reference | extra_info),
        }
        reward, parts = await rewards.of_one_with_parts(row)
        # `filter_groups` and validation read `acc` and `score`
        logged = {"acc": verdict.get("score", reward), **verdict, "score": reward, **parts}
        return {"reward_score": reward, "reward_extra_info": logged}

    def _response(self, rewards: Rewards, rollout: Any) -> str | Messages:
        prompt_ids, ids = _token_ids(rollout)
        prompt_end = self._decode(prompt_ids[-MAX_PREFILL_TOKENS:])
        text = self._decode(ids)

        if rewards.policy_format({}) in (None, "auto", "literal"):
            return self._policy.as_message(opened_reasoning(prompt_end) + text, ids)

        text = rewards.served.prefill_of(prompt_end) + text
        is_one_turn = rollout.non_tensor_batch.get(TURNS_FIELD) == TURNS_OF_ONE_ANSWER
        stays_whole = is_one_turn or self._policy.spells_end(text, ids)
        if stays_whole and rewards.served.has_policy and splits_turns(rewards.policy_format({})):
            return self._policy.as_message(text, ids)
        return text

    def _decode(self, ids: list[int]) -> str:
        return str(self.tokenizer.decode(ids, skip_special_tokens=False, clean_up_tokenization_spaces=False))


def _verifier(config: Any, tokenizer: Any, compute_score: Any) -> Any:
    """Returns the user's own verifier, or else verl's default verifier with the configured sandbox."""
    function = config.reward.custom_reward_function
    if function.path == OWN_FUNCTION:
        return _default_verifier(config, tokenizer)
    # verl wraps a custom function as `partial(call, function, reward_kwargs)`
    if default_compute_score in getattr(compute_score, "args", ()):
        return functools.partial(_default_verifier(config, tokenizer), **_options_in(function))
    return compute_score


def _default_verifier(config: Any, tokenizer: Any) -> Any:
    """Loads verl's verifier as if no custom function were named. Only then does verl pass `reward.sandbox_fusion`."""
    without_function = OmegaConf.merge(config, {"reward": {"custom_reward_function": {"path": None}}})
    return load_reward_manager(without_function, tokenizer).compute_score


def _lacks_number(rewards: Rewards, columns: Mapping[str, Any]) -> bool:
    """True if a part lacks its column. Checks do not count, because a response gets its reward without them."""
    return any(find_column_in_any_case(columns, name) is None for name in rewards.served.required_columns)


def _token_ids(rollout: Any) -> tuple[list[int], list[int]]:
    """Returns the prompt and the response without their padding."""
    prompt, response = rollout.batch["prompts"], rollout.batch["responses"]
    columns = rollout.non_tensor_batch
    # the mask of an agent's sequences does not fit these two tensors
    if "response_len" in columns:
        return prompt[: columns["prompt_len"]].tolist(), response[: columns["response_len"]].tolist()
    mask = rollout.batch["attention_mask"].bool()
    return prompt[mask[: len(prompt)]].tolist(), response[mask[len(prompt) :]].tolist()


def _options_in(section: Any) -> dict[str, Any]:
    options = section.get("reward_kwargs")
    return dict(OmegaConf.to_container(options, resolve=True)) if options else {}
