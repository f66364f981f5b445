//! The head of URM-LLaMa-3.1-8B: five attributes, weighted by an MLP that reads the same row.
//! Source: SGLang, `LlamaForSequenceClassificationWithNormal_Weights`.

use crate::head::{Head, HeadFormula, SCORE_WEIGHT, Sign};
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "urm",
    name: "URM",
    source: "URM",
    signs: &[Sign::OwnClass("ForSequenceClassificationWithNormal_Weights")],
    formula: HeadFormula::Attributes { weight: SCORE_WEIGHT, layers: ["weights.fc.0", "weights.fc.2", "weights.fc.4"] },
    rule: ReadRule::CLASSIFIER,
};

/// The names of the outputs: the score, and the attributes of HelpSteer2.
pub(super) const OUTPUTS: [&str; 6] = ["score", "helpfulness", "correctness", "coherence", "complexity", "verbosity"];
