//! A reward head in row 0 of the language-model head, as in Llama-3.1-Nemotron-70B-Reward-HF. Such a checkpoint looks like
//! any language model, so only `reward_head` selects it. Its model card renders conversations without a generation
//! prompt, and reads the logit of token 0 at their last token.

use crate::head::{Head, HeadFormula, LANGUAGE_HEAD};
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "lm_head",
    name: "language head",
    source: "Nemotron's model card",
    signs: &[],
    formula: HeadFormula::FirstRow { weight: LANGUAGE_HEAD },
    rule: ReadRule::LAST_TOKEN,
};
