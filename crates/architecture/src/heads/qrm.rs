//! The head of QRM: ArmoRM's, with quantiles of each objective and batch norms in the gate. Its checkpoints may name
//! ArmoRM's class. Source: RewardBench, `rewardbench/models/qrm.py`.

use serde_json::json;

use super::armorm;
use crate::error::Result;
use crate::fields::ConfigFields;
use crate::head::{Gate, GatedTensors, Head, HeadFormula, Sign};
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "qrm",
    name: "QRM",
    source: "QRM",
    signs: &[
        Sign::OwnClassWithField { class: armorm::CLASS, field: QUANTILES },
        Sign::OwnClass("ForRewardModelWithGating3"),
        Sign::OwnClass("ForRewardModelWithGating31"),
    ],
    formula: HeadFormula::Quantiles {
        tensors: GatedTensors {
            layers: ["gating.layers.0", "gating.layers.3", "gating.layers.6", "gating.layers.9"],
            ..armorm::TENSORS
        },
        norms: ["gating.layers.2", "gating.layers.5", "gating.layers.8"],
    },
    rule: ReadRule::CLASSIFIER,
};

/// The field of config.json with the number of quantiles of each objective.
const QUANTILES: &str = "num_quantiles";
/// Upper bound of that number.
const MAX_QUANTILES: usize = 1_000;

/// Reads the settings of the gate, and returns them with the names of the outputs, the score first.
pub(super) fn read_gate(fields: &mut ConfigFields) -> Result<(Gate, Vec<String>)> {
    let objectives = armorm::OBJECTIVES.len();
    if let Some(count) = fields.get("num_objectives").filter(|count| **count != json!(objectives)) {
        return Err(fields.error(format!(
            "num_objectives is {count}; implemented: {objectives}, as in QRM-Llama3.1-8B: later QRM models, such as \
             -v2, have another formula"
        )));
    }

    let quantiles: usize = fields.required(QUANTILES)?;
    if !(1..=MAX_QUANTILES).contains(&quantiles) {
        return Err(fields.error(format!("{QUANTILES} is {quantiles}, expected 1 to {MAX_QUANTILES}")));
    }

    let (gate, names) = armorm::read_gate(fields)?;
    Ok((Gate { quantiles, ..gate }, names))
}
