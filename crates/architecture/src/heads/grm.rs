//! The head of GRM: two layers, with the names of a value head. Its class finds the last token by the attention mask.

use crate::head::{Head, HeadFormula, Sign};
use crate::read_rule::ReadRule;

pub(super) const HEAD: Head = Head {
    id: "grm",
    name: "GRM",
    source: "GRM",
    signs: &[Sign::Field("vhead_layer_type"), Sign::Tensors],
    formula: HeadFormula::TwoLayers { first: "v_head.summary.0", second: "v_head.summary.2" },
    rule: ReadRule::LAST_TOKEN,
};
