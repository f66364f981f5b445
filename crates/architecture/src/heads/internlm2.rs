//! The head of `InternLM2ForRewardModel`, which POLAR has too. XTuner saves it for other architectures as well. Its
//! `get_score` appends a reward token, and reads the score there. A model without such a token is read before padding.

use crate::head::{Head, HeadFormula, Sign};
use crate::read_rule::{Ending, ReadRule};

/// The head of InternLM2's reward models.
pub const HEAD: Head = Head {
    id: "internlm2",
    name: "InternLM2",
    source: "InternLM2's reward model",
    signs: &[Sign::Class("InternLM2ForRewardModel"), Sign::Field("reward_token_id"), Sign::Tensors],
    formula: HeadFormula::Linear { weight: "v_head.weight", bias: None },
    rule: ReadRule { ending: Ending::RewardToken, ..ReadRule::CLASSIFIER },
};
