//! The parameters of a request for scores. Each dialect converts its bodies to this one form.

use conversation::{ColumnNames, Conversations, ItemError, JsonRow, ReadOptions, Truncate, Unread};
use reward::RewardOptions;
use serde_json::Value;

use super::fields::OtherFields;
use super::inputs::Inputs;
use crate::problem::Problem;

/// A request for scores, in a form that all dialects share.
#[derive(Default)]
pub(crate) struct ScoreParams {
    /// Empty for the only model.
    pub(crate) model: String,
    pub(crate) options: RewardOptions,
    /// Set if the body enables truncation without naming a side. That is an error, unless the address names the side.
    pub(crate) missing_side: Option<MissingSide>,
    pub(crate) part_limits: PartLimits,
    pub(crate) activation: Activation,
    pub(crate) inputs: Inputs,
    /// Set if the texts are the rollouts of a policy. It has the prompts that the trainer has also sent apart.
    pub(crate) policy_prompts: Option<Vec<Value>>,
    /// The JSON text of the row's rubric, or the error in its columns. Only a judge reads it.
    pub(crate) rubric: Option<Result<String, ItemError>>,
    /// The labels that a trainer has sent with the conversations. They may be a rubric.
    pub(crate) labels: Vec<Value>,
    /// The parts that the body has, and the inputs lack.
    pub(crate) unread: Unread,
    /// The instruction of a reranker, which is the one criterion of a judge.
    pub(crate) instruction: Option<String>,
}

/// The names of the fields in a body that enables truncation without naming a side.
#[derive(Clone, Copy)]
pub(crate) struct MissingSide {
    /// The field that enables truncation.
    pub(crate) truncate_field: &'static str,
    /// The field that should name the side.
    pub(crate) side_field: &'static str,
}

/// Maximum numbers of tokens of a question and of each of its answers, which are truncated separately. 0 is no limit.
#[derive(Clone, Copy, Default)]
pub(crate) struct PartLimits {
    pub(crate) question: usize,
    pub(crate) answer: usize,
}

/// The form of scores that a request asks for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Activation {
    /// The model's own: logits, the probabilities of a process reward model, or the rewards of a judge.
    #[default]
    Unspecified,
    /// Probabilities, as the field with this name says.
    Probabilities(&'static str),
    /// The activation that was saved with a cross-encoder, or else probabilities, as in vLLM.
    OfModel,
    /// Logits, as the field with this name says.
    Logits(&'static str),
}

// === impl ScoreParams ===

impl ScoreParams {
    /// Creates a request that has only what the undeclared fields of a body give.
    pub(crate) fn new(others: &OtherFields) -> Self {
        Self { rubric: others.rubric.clone(), ..Self::default() }
    }

    /// Reads the JSON of a row. `field` is the place of its conversation in later errors.
    pub(crate) fn from_row(field: &'static str, json: &[u8], reading: ReadOptions) -> Result<Self, Problem> {
        let row = JsonRow::parse(json).map_err(|error| Problem::bad_request("", error))?;
        let Conversations { failures, inputs, rubric, unread, .. } =
            Conversations::read(&row, &ColumnNames::default(), reading);
        if let Some(error) = failures.iter().flatten().next() {
            return Err(error.into());
        }

        let inputs = Inputs { list: inputs, field, is_list: false };
        Ok(Self { inputs, rubric: rubric.transpose(), unread, ..Self::default() })
    }

    /// Applies vLLM's fields for truncation: the maximum number of tokens, or -1 for the default length, and the side.
    /// The side is required, as vLLM's default removes the response, and all scores would be equal.
    pub(crate) fn with_vllm_truncation(self, tokens: Option<i64>, side: Option<Truncate>) -> Result<Self, Problem> {
        const FIELDS: MissingSide =
            MissingSide { truncate_field: "truncate_prompt_tokens", side_field: "truncation_side" };

        let negative = |_| Problem::bad_request(FIELDS.truncate_field, "expected -1 or more");
        let max_length = match tokens {
            None => return Ok(self),
            Some(-1) => None,
            Some(tokens) => Some(usize::try_from(tokens).map_err(negative)?),
        };

        let options = RewardOptions { max_length, truncation: side, ..self.options };
        Ok(Self { options, missing_side: side.is_none().then_some(FIELDS), ..self })
    }
}

// === impl Activation ===

impl Activation {
    /// The name of vLLM's field.
    pub(super) const VLLM_FIELD: &str = "use_activation";

    /// Converts vLLM's field.
    pub(crate) fn from_vllm(use_activation: Option<bool>) -> Self {
        if use_activation == Some(true) { Self::OfModel } else { Self::from_field(Self::VLLM_FIELD, use_activation) }
    }

    /// Converts a field that is true for probabilities and false for logits.
    pub(crate) fn from_field(field: &'static str, wants_probabilities: Option<bool>) -> Self {
        match wants_probabilities {
            None => Self::Unspecified,
            Some(true) => Self::Probabilities(field),
            Some(false) => Self::Logits(field),
        }
    }
}
