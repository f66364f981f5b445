//! The fields of a model's files that select the transformers class of its tokenizer, and that configure the class.

/// The names in a model's files that determine the class.
#[derive(Debug, Clone, Default)]
pub(crate) struct ClassNames {
    /// `tokenizer_class` of tokenizer_config.json.
    pub(crate) tokenizer_class: Option<String>,
    /// `tokenizer_class` of config.json.
    pub(crate) config_class: Option<String>,
    /// `model_type` of config.json.
    pub(crate) model_type: Option<String>,
}

/// The settings of a class in tokenizer_config.json.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClassSettings {
    pub(crate) add_prefix_space: Option<bool>,
    pub(crate) legacy: Option<bool>,
    pub(crate) pair: PairSettings,
}

/// The settings that only the classes of encoder models have.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct PairSettings {
    pub(crate) lowercases: Option<bool>,
    pub(crate) strips_accents: Option<bool>,
    pub(crate) splits_chinese: Option<bool>,
    pub(crate) splits_punctuation: Option<bool>,
    /// True if the model gets the types of the tokens.
    pub(crate) passes_types: Option<bool>,
}

/// True for the tokenizer classes in the code that InternLM2's checkpoints bring. A module may precede the name.
pub(crate) fn is_internlm2(class: &str) -> bool {
    matches!(class.rsplit('.').next(), Some("InternLM2Tokenizer" | "InternLM2TokenizerFast"))
}
