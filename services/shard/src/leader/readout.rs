//! Checks what a gateway wants to be read of a conversation.

use protocol::{Readout, ReadoutKind};

/// Checks the read positions of a conversation with this many tokens.
pub(super) fn check_positions(readout: &Readout, tokens: usize) -> Result<(), String> {
    match readout.positions.iter().find(|position| !(1..=tokens).contains(&(**position as usize))) {
        Some(position) => Err(format!("cannot read a score after {position} tokens, the sequence has {tokens}")),
        None => Ok(()),
    }
}

/// Checks that a conversation has valid labels if the replica offers them, and otherwise asks for none.
pub(super) fn check_labels(readout: &Readout, offered: ReadoutKind, vocab: usize) -> Result<(), String> {
    let Readout { positions, kind, labels } = readout;
    let problem = match offered {
        ReadoutKind::Score | ReadoutKind::Features if *kind == ReadoutKind::Labels || !labels.is_empty() => {
            "the replica reads no labels: serve a language model with --judge, on its shards too"
        }
        ReadoutKind::Score | ReadoutKind::Features => return Ok(()),
        ReadoutKind::Labels if *kind != offered || labels.is_empty() => {
            "the replica is a judge and reads only labels, but the conversation has none: give the gateway the judge too"
        }
        ReadoutKind::Labels if !positions.is_empty() => "labels are read only at the end of a conversation",
        ReadoutKind::Labels => return model::check_labels(labels, vocab),
    };
    Err(problem.to_owned())
}
