//! The head of `Qwen2ForProcessRewardModel`: two labels, for wrong and right steps. It is read at the end of each step.

use crate::head::{Head, HeadFormula, Sign};
use crate::read_rule::{Position, ReadRule};

pub(super) const HEAD: Head = Head {
    id: "process",
    name: "process",
    source: "Qwen's process reward model",
    signs: &[Sign::OwnClass("ForProcessRewardModel")],
    formula: HeadFormula::Probability { first: "score.0", second: "score.2" },
    rule: ReadRule { position: Position::LastStep("<extra_0>"), ..ReadRule::LAST_TOKEN },
};
