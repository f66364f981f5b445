//! The output of a model.

/// Advice for another kind of model where labels are to be read.
pub const NO_JUDGE_ADVICE: &str = ", but a judge needs a language model: leave out --judge, or choose a model of a \
    class ...ForCausalLM";

/// The output of a model.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Output {
    /// The score computed by the head.
    #[default]
    Score,
    /// The input of the head: the pooled token's hidden state after the final norm. The checkpoint's head, if it has
    /// one, is not read.
    Features,
    /// The logits that a language model gives to the labels of each conversation, and their share of all tokens.
    Labels,
}
