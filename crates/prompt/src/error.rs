//! The error for a model's files. It names the file that caused it.

/// A model's tokenizer or template cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file is invalid, or one of its fields has the wrong type.
    #[error("{file}: {message}")]
    File {
        /// Name of the file, without a folder.
        file: &'static str,
        /// Description of the problem.
        message: String,
    },
    /// The chat template does not compile.
    #[error("{file}: the chat template does not compile: {message}")]
    Template {
        /// Name of the file with the template.
        file: &'static str,
        /// Message of the template engine.
        message: String,
    },
    /// There are several named chat templates, but none is called `default`.
    #[error("{file}: no chat template is named default, there are: {names}")]
    NoDefaultTemplate {
        /// Name of the file with the templates.
        file: &'static str,
        /// Names of the templates, separated by commas.
        names: String,
    },
    /// The post-processor prepends more than one token to a text.
    #[error("tokenizer.json: the post-processor prepends {count} tokens to a text, at most one is supported")]
    Prefix {
        /// Number of tokens that it prepends.
        count: usize,
    },
    /// transformers builds this tokenizer with code that is not implemented here, and not from tokenizer.json alone.
    #[error(
        "tokenizer_config.json: tokenizer_class {0} builds its own pipeline, which is not implemented: if \
         tokenizer.json alone gives the same ids, set tokenizer_class to PreTrainedTokenizerFast"
    )]
    TokenizerClass(String),
    /// A SentencePiece model needs something that is not implemented.
    #[error("tokenizer.model: {0} is not implemented: add a tokenizer.json that gives the same ids")]
    SentencePiece(String),
    /// The tokenizer drops merges at random, which would make its scores random too.
    #[error("tokenizer.json: a dropout of {0} makes tokenization random")]
    Dropout(String),
    /// The model scores steps, and the tokenizer lacks the token that ends a step.
    #[error("config.json: the model scores steps that end with {0}, but the tokenizer has no such token")]
    NoStepToken(&'static str),
    /// `add_bos_token` is set, but no BOS token is defined.
    #[error("tokenizer_config.json: add_bos_token or --bos one is set, but the tokenizer has no bos_token")]
    NoBosToken,
    /// The trainer ends conversations with EOS, and no EOS token is defined.
    #[error(
        "tokenizer_config.json: the model's trainer ends conversations with eos_token, but the tokenizer has none: \
         choose another rule with --reward-head"
    )]
    NoEosToken,
}
