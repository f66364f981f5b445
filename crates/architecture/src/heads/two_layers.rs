//! The head of INF-ORM, `Qwen2ForRewardModel` and `Qwen3ForRewardModel`. Their classes read it before padding.

use crate::head::{Head, HeadFormula, Sign};
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "two_layers",
    name: "two layers",
    source: "INF-ORM's and Qwen's reward models",
    signs: &[Sign::Class("INFORMForSequenceClassification"), Sign::Class("ForRewardModel"), Sign::Tensors],
    formula: HeadFormula::TwoLayers { first: "score.0", second: "score.2" },
    rule: ReadRule::CLASSIFIER,
};
