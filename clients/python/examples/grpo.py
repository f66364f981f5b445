r"""Train a policy with GRPO, rewarded by a reward model that Assay serves.

    python grpo.py --model_name_or_path Qwen/Qwen2.5-0.5B-Instruct --dataset_name trl-lib/ultrafeedback-prompt \
        --reward Skywork/Skywork-Reward-V2-Qwen3-0.6B

It needs TRL. `--reward` is a model or the address of a gateway, by default `ASSAY_URL`.
All settings of `GRPOConfig` are flags, such as `--max_steps 1` and `--output_dir policy`.
"""

from datasets import load_dataset
from trl import GRPOConfig, GRPOTrainer, ModelConfig, ScriptArguments, TrlParser

from assay_reward.trl import AsyncRewardFunction

if __name__ == "__main__":
    parser = TrlParser((ScriptArguments, GRPOConfig, ModelConfig))
    parser.add_argument("--reward")
    script, training, model, own = parser.parse_args_and_config()
    trainer = GRPOTrainer(
        model=model.model_name_or_path,
        reward_funcs=AsyncRewardFunction(own.reward),
        args=training,
        train_dataset=load_dataset(script.dataset_name, split=script.dataset_train_split),
    )
    trainer.train()
    trainer.save_model()
