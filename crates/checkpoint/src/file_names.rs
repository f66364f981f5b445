//! The names of the files of models and adapters, as transformers, PEFT and trainers write them.

/// The model's settings.
pub const CONFIG: &str = "config.json";
/// The vocabulary and the pipeline of a tokenizer.
pub const TOKENIZER: &str = "tokenizer.json";
/// A tokenizer of SentencePiece.
pub const SENTENCEPIECE: &str = "tokenizer.model";
/// The vocabulary of BERT's tokenizer.
pub const WORD_PIECES: &str = "vocab.txt";
/// The vocabulary of RoBERTa's tokenizer. It is read only together with [`MERGES`].
pub(crate) const BYTE_PAIRS: &str = "vocab.json";
pub(crate) const MERGES: &str = "merges.txt";
pub(crate) const WEIGHTS: &str = "model.safetensors";
pub(crate) const INDEX: &str = "model.safetensors.index.json";
/// A value head beside the weights, as TRL and LLaMA-Factory write it.
pub(crate) const VALUE_HEAD: &str = "value_head.safetensors";

/// The settings of a tokenizer.
pub const TOKENIZER_CONFIG: &str = "tokenizer_config.json";
/// The chat template.
pub const CHAT_TEMPLATE: &str = "chat_template.jinja";
/// The chat template for conversations with tools.
pub const TOOL_TEMPLATE: &str = "additional_chat_templates/tool_use.jinja";
/// The roles of special tokens, in older folders.
pub const SPECIAL_TOKENS_MAP: &str = "special_tokens_map.json";
/// The ids of added tokens, in older folders.
pub const ADDED_TOKENS: &str = "added_tokens.json";
/// The settings of generation, with the tokens at which it stops.
pub const GENERATION_CONFIG: &str = "generation_config.json";
/// The arguments that transformers' trainer has saved.
pub const TRAINING_ARGS: &str = "training_args.bin";
/// The arguments that ms-swift has saved. They change no score, so a cached copy is complete without them.
pub const SWIFT_ARGS: &str = "args.json";
/// The settings for images and videos. Assay does not read them, but vLLM needs them beside a model that could.
pub(crate) const PROCESSOR_FILES: [&str; 3] =
    ["preprocessor_config.json", "processor_config.json", "video_preprocessor_config.json"];

/// The files that sentence-transformers adds: the settings of the model, those of its transformer, and its modules.
pub(crate) const SENTENCE_MODEL_CONFIG: &str = "config_sentence_transformers.json";
pub(crate) const SENTENCE_TRANSFORMER_CONFIG: &str = "sentence_bert_config.json";
pub(crate) const SENTENCE_MODULES: &str = "modules.json";
pub(crate) const SENTENCE_FILES: [&str; 3] = [SENTENCE_MODEL_CONFIG, SENTENCE_TRANSFORMER_CONFIG, SENTENCE_MODULES];

/// Optional files of a checkpoint.
pub(crate) const OPTIONAL_FILES: [&str; 9] = [
    TOKENIZER_CONFIG,
    CHAT_TEMPLATE,
    TOOL_TEMPLATE,
    SPECIAL_TOKENS_MAP,
    ADDED_TOKENS,
    TRAINING_ARGS,
    SENTENCE_MODEL_CONFIG,
    SENTENCE_TRANSFORMER_CONFIG,
    SENTENCE_MODULES,
];

pub(crate) const ADAPTER_CONFIG: &str = "adapter_config.json";
pub(crate) const ADAPTER_WEIGHTS: &str = "adapter_model.safetensors";

pub(crate) const PICKLE: &str = "pytorch_model.bin";
pub(crate) const PICKLE_INDEX: &str = "pytorch_model.bin.index.json";

// Of each list, the first file that exists is read. So safetensors take precedence, as in transformers.
pub(crate) const MODEL_CHOICES: [&str; 4] = [WEIGHTS, INDEX, PICKLE, PICKLE_INDEX];
pub(crate) const TOKENIZER_CHOICES: [&str; 3] = [TOKENIZER, SENTENCEPIECE, WORD_PIECES];
pub(crate) const ADAPTER_CHOICES: [&str; 2] = [ADAPTER_WEIGHTS, "adapter_model.bin"];
pub(crate) const VALUE_HEAD_CHOICES: [&str; 2] = [VALUE_HEAD, "value_head.bin"];

/// Returns the first of these files that exists.
pub(crate) fn choose(choices: &[&'static str], has_file: impl Fn(&str) -> bool) -> Option<&'static str> {
    choices.iter().copied().find(|file| has_file(file))
}

/// Returns the name of the tokenizer's file, and of its merges if they are apart.
pub(crate) fn tokenizer_names(has_file: impl Fn(&str) -> bool) -> (&'static str, Option<&'static str>) {
    match choose(&TOKENIZER_CHOICES, &has_file) {
        None if has_file(BYTE_PAIRS) && has_file(MERGES) => (BYTE_PAIRS, Some(MERGES)),
        name => (name.unwrap_or(TOKENIZER), None),
    }
}

pub(crate) fn is_index(name: &str) -> bool {
    [INDEX, PICKLE_INDEX].contains(&name)
}

/// Returns true for the name of a file with weights, in either format.
pub fn is_weights(name: &str) -> bool {
    let has_usual_start = ["pytorch_model", "adapter_model", "value_head"].iter().any(|start| name.starts_with(start));
    name.ends_with(".safetensors") || (has_usual_start && name.ends_with(".bin"))
}

/// Returns true if a checkpoint is read from files of this name.
pub(crate) fn is_checkpoint_file(name: &str) -> bool {
    [CONFIG, TOKENIZER, SENTENCEPIECE].contains(&name)
        || OPTIONAL_FILES.contains(&name)
        || is_index(name)
        || is_weights(name)
}
