"""Train with TRL's `RewardTrainer` and with transformers' `Trainer`. Arguments select cases by parts of their names."""
import sys

import cases
from cases import Case, Messages, Row
from datasets import Dataset
from huggingface_hub import hf_hub_download
from peft import LoraConfig, get_peft_model
from recording import Recorder, training_arguments
from transformers import AutoModelForSequenceClassification, AutoTokenizer, Trainer, TrainingArguments, set_seed
from trl import RewardConfig, RewardTrainer

PUBLISHED_LEARNING_RATE = 1e-4


def lora_config() -> LoraConfig:
    return LoraConfig(task_type="SEQ_CLS", r=cases.LORA_RANK, target_modules="all-linear")


def predict(trainer: Trainer, pairs: list[dict[str, Messages]]) -> list[Row]:
    """Return the logits that the trainer computes its loss from, for its evaluation data."""
    [batch] = trainer.get_eval_dataloader()
    _, outputs = trainer.compute_loss(trainer.model, batch, return_outputs=True)
    ids = cases.unpadded(batch["input_ids"], batch["attention_mask"])
    return cases.rows_of(pairs, ids, outputs.logits[:, 0].tolist())


def can_download(model: str) -> bool:
    try:
        hf_hub_download(model, "model.safetensors")
    except OSError as error:
        print(f"{model} cannot be downloaded: {error}", file=sys.stderr)
        return False
    return True


def reward_trainer(case: Case) -> Trainer:
    arguments = training_arguments(case)
    if case.published_base:
        arguments |= dict(learning_rate=PUBLISHED_LEARNING_RATE, save_strategy="no")

    return RewardTrainer(
        model=case.base,
        args=RewardConfig(**arguments),
        train_dataset=Dataset.from_list(cases.training_pairs()),
        eval_dataset=Dataset.from_list(cases.test_pairs(case.family)),
        peft_config=lora_config() if case.is_lora else None)


def plain_trainer(case: Case) -> Trainer:
    """Return a trainer for regression, with the two usual remedies for a missing pad token."""
    set_seed(0)
    tokenizer = AutoTokenizer.from_pretrained(case.base)
    model = AutoModelForSequenceClassification.from_pretrained(case.base, num_labels=1, dtype="float32")
    if case.adds_pad_token:
        tokenizer.add_special_tokens({"pad_token": "[PAD]"})
        model.resize_token_embeddings(len(tokenizer))
    elif tokenizer.pad_token is None:
        tokenizer.pad_token = tokenizer.eos_token
    model.config.pad_token_id = tokenizer.pad_token_id

    def labelled(pairs: list[dict[str, Messages]]) -> Dataset:
        return Dataset.from_list([
            {"input_ids": tokenizer.apply_chat_template(pair[side], return_dict=False), "label": label}
            for side, label in (("chosen", 1.0), ("rejected", -1.0)) for pair in pairs])

    return Trainer(
        model=get_peft_model(model, lora_config()) if case.is_lora else model,
        args=TrainingArguments(**training_arguments(case)),
        train_dataset=labelled(cases.training_pairs()),
        eval_dataset=labelled(cases.test_pairs(case.family)),
        processing_class=tokenizer)


def train(case: Case) -> dict[str, list[Row]]:
    if case.published_base and not can_download(case.published_base):
        return {}

    trainer = reward_trainer(case) if case.trainer == "trl" else plain_trainer(case)
    recorder = Recorder(lambda: predict(trainer, cases.test_pairs(case.family)))
    trainer.add_callback(recorder)

    trainer.train()
    trainer.save_model()
    return recorder.folders


if __name__ == "__main__":
    cases.train_all("trl", sys.argv[1:], train)
