//! The head of OpenRLHF's `RewardModel`. Its conversations end with EOS, where it is read. OpenRLHF writes a
//! `pad_token_id` to config.json, but never reads a score by it.
//! Sources: OpenRLHF 0.11, `RewardModel.forward` and `RewardDataset.__getitem__`.

use super::linear;
use crate::head::{Head, Sign};
use crate::read_rule::{Ending, ReadRule, Start};

pub(super) const HEAD: Head = Head {
    id: "openrlhf",
    source: "OpenRLHF",
    // Checkpoints from the middle of a run have only the second field.
    signs: &[Sign::Field("value_head_prefix"), Sign::Field("normalize_reward")],
    rule: ReadRule { start: Start::Template, ending: Ending::SpaceAndEos, ..ReadRule::LAST_TOKEN },
    ..linear::HEAD
};
