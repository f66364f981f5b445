//! A linear head that is read at the last token, as by classes that find it with the attention mask. Nothing in the files
//! tells it from transformers' classifier, so only `reward_head` selects it.

use super::linear;
use crate::head::Head;
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "last_token",
    source: "a class that reads the last token",
    signs: &[],
    rule: ReadRule::LAST_TOKEN,
    ..linear::HEAD
};
