//! The value head of TRL's `AutoModelForCausalLMWithValueHead`. It has a value for each token; the reward is the last.

use crate::head::{Head, HeadFormula, Sign};
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "value_head",
    name: "value head",
    source: "TRL's value head",
    signs: &[Sign::Tensors],
    formula: HeadFormula::Linear { weight: "v_head.summary.weight", bias: Some("v_head.summary.bias") },
    rule: ReadRule::LAST_TOKEN,
};
