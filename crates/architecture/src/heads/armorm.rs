//! The head of ArmoRM: 19 objectives, weighted by a gate that reads the prompt. The crate `model` has the formula.
//! Sources: `modeling_custom.py` and the model card of RLHFlow/ArmoRM-Llama3-8B-v0.1.

use serde_json::json;

use crate::error::Result;
use crate::fields::{ConfigFields, MAX_SIZE};
use crate::head::{Gate, GatedTensors, Head, HeadFormula, Sign};
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "armorm",
    name: "ArmoRM",
    source: "ArmoRM",
    signs: &[Sign::OwnClass(CLASS)],
    formula: HeadFormula::Gated(TENSORS),
    rule: ReadRule::CLASSIFIER,
};

/// The end of the name of its class.
pub(super) const CLASS: &str = "ForRewardModelWithGating";
pub(super) const TENSORS: GatedTensors = GatedTensors {
    objectives: "regression_layer.weight",
    transform: "reward_transform_matrix",
    scale: "gating.logit_scale",
    layers: ["gating.layers.0", "gating.layers.1", "gating.layers.2", "gating.layers.3"],
};

/// The objectives that the model card lists. config.json does not name them.
pub(super) const OBJECTIVES: [&str; 19] = [
    "helpsteer-helpfulness",
    "helpsteer-correctness",
    "helpsteer-coherence",
    "helpsteer-complexity",
    "helpsteer-verbosity",
    "ultrafeedback-overall_score",
    "ultrafeedback-instruction_following",
    "ultrafeedback-truthfulness",
    "ultrafeedback-honesty",
    "ultrafeedback-helpfulness",
    "beavertails-is_safe",
    "prometheus-score",
    "argilla-overall_quality",
    "argilla-judge_lm",
    "code-complexity",
    "code-style",
    "code-explanation",
    "code-instruction-following",
    "code-readability",
];
/// The name of the score among the outputs, as in the published class.
const SCORE: &str = "score";
/// Llama 3's tokens for the start of the assistant's response: `<|eot_id|><|start_header_id|>assistant<|end_header_id|>`
/// and two line ends. The prompt is read at the first of them.
const RESPONSE_START: [u32; 5] = [128_009, 128_006, 78_191, 128_007, 271];

/// Reads the settings of the gate, and returns them with the names of the outputs, the score first.
pub(super) fn read_gate(fields: &mut ConfigFields) -> Result<(Gate, Vec<String>)> {
    fields.must_be("num_objectives", &[json!(OBJECTIVES.len())])?;
    fields.must_be("gating_n_hidden", &[json!(3)])?;

    let gate = Gate {
        width: fields.non_null_or("gating_hidden_dim", 1024)?,
        temperature: fields.non_null_or("gating_temperature", 10.0)?,
        response_start: read_response_start(fields)?,
        quantiles: 1,
    };

    if gate.width == 0 || gate.width > MAX_SIZE {
        return Err(fields.error("gating_hidden_dim must be a positive number"));
    }
    if !gate.temperature.is_finite() || gate.temperature <= 0.0 {
        return Err(fields.error("gating_temperature must be a positive number"));
    }
    Ok((gate, [SCORE].into_iter().chain(OBJECTIVES).map(str::to_owned).collect()))
}

/// Reads the tokens that start the assistant's response.
pub(super) fn read_response_start(fields: &mut ConfigFields) -> Result<Vec<u32>> {
    let tokens = fields.non_null_or("gating_tokens", RESPONSE_START.to_vec())?;
    if tokens.is_empty() {
        return Err(fields.error("gating_tokens must be a list of token ids"));
    }
    Ok(tokens)
}
