r"""Train a policy with GRPO, rewarded by a language model that judges each prompt's own rubric.

    python rubric_grpo.py --model_name_or_path Qwen/Qwen2.5-0.5B-Instruct --judge_model Qwen/Qwen3-4B

It needs TRL. `--judge` is a built-in judge or a judge's file, by default `default`.
All settings of `GRPOConfig` are flags, such as `--max_steps 2` and `--output_dir policy`.
"""

from typing import Any

from datasets import Dataset
from trl import GRPOConfig, GRPOTrainer, ModelConfig, TrlParser

from assay_reward.trl import RewardFunction

FACTS = {
    "Why is the sky blue?": "air scatters blue light more than red light",
    "Why does ice float?": "ice is less dense than water",
    "Why are there seasons?": "the axis of the Earth is tilted",
    "What causes the tides?": "the gravity of the Moon pulls on the oceans",
}


def row(question: str, fact: str) -> dict[str, Any]:
    """Returns a prompt with its rubric. Criteria with the same name are one figure in the log."""
    rubric = [
        {"name": "correct", "text": f"The response says that {fact}.", "weight": 3},
        {"name": "simple", "text": "A child can understand the response.", "weight": 1},
        {"name": "off_topic", "text": "The response strays from the question.", "weight": -2},
    ]
    return {"prompt": [{"role": "user", "content": question}], "rubric": rubric}


if __name__ == "__main__":
    parser = TrlParser((GRPOConfig, ModelConfig))
    parser.add_argument("--judge_model", required=True)
    parser.add_argument("--judge", default="default")
    training, model, own = parser.parse_args_and_config()
    dataset = Dataset.from_list([row(question, fact) for question, fact in FACTS.items()])

    with RewardFunction(own.judge_model, judge=own.judge, missing="lowest", name="judge") as reward:
        trainer = GRPOTrainer(model=model.model_name_or_path, reward_funcs=reward, args=training, train_dataset=dataset)
        trainer.train()
    trainer.save_model()
