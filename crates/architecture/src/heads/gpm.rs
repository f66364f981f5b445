//! The head of GPM, the general preference model: a vector for each response, and weights for each prompt. A gateway
//! compares the vectors of a group. Source: general-preference/general-preference-model, `gpm_example_usage.py`.

use super::armorm;
use crate::error::Result;
use crate::fields::ConfigFields;
use crate::head::{Gate, Head, HeadFormula, Sign};
use crate::read_rule::{Ending, ReadRule, Start};

pub(super) const HEAD: Head = Head {
    id: "gpm",
    name: "GPM",
    source: "GPM",
    signs: &[Sign::Tensors],
    formula: HeadFormula::Preference { vector: "value_head.weight", weights: "prompt_head.weight" },
    rule: ReadRule {
        start: Start::TemplateAndTokenizer,
        ending: Ending::EosReplacesLast,
        compares_responses: true,
        ..ReadRule::LAST_TOKEN
    },
};

/// Length of the vector of GPM-Llama-3.1-8B, whose trainer does not write it to config.json.
const DEFAULT_LENGTH: usize = 6;
/// Upper bound of that length.
const MAX_LENGTH: usize = 256;

/// Reads the settings of the prompt's weights, and returns them with the names of the outputs: the score, the vector,
/// and a weight for each pair of its components.
pub(super) fn read_gate(fields: &mut ConfigFields) -> Result<(Gate, Vec<String>)> {
    let length = fields.non_null_or("value_head_dim", DEFAULT_LENGTH)?;
    if !(2..=MAX_LENGTH).contains(&length) || length % 2 == 1 {
        return Err(fields.error(format!("value_head_dim is {length}, expected an even number up to {MAX_LENGTH}")));
    }

    let vector = (0..length).map(|index| format!("vector_{index}"));
    let weights = (0..length / 2).map(|index| format!("weight_{index}"));
    let names = ["preference".to_owned()].into_iter().chain(vector).chain(weights).collect();
    Ok((Gate { response_start: armorm::read_response_start(fields)?, ..Gate::default() }, names))
}
