//! The head of transformers' `...ForSequenceClassification`. It is read before padding, so a conversation that ends with
//! the padding token is read at the token before. Source: `GenericForSequenceClassification.forward`.

use crate::head::{CLASSIFIER, Head, HeadFormula, SCORE_WEIGHT, Sign};
use crate::read_rule::ReadRule;

/// The head of transformers' classifier.
pub const HEAD: Head = Head {
    id: "linear",
    name: "linear",
    source: "transformers' classifier",
    signs: &[Sign::Class(CLASSIFIER), Sign::Tensors],
    formula: HeadFormula::Linear { weight: SCORE_WEIGHT, bias: None },
    rule: ReadRule::CLASSIFIER,
};
