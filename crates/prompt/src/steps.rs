//! Positions at which scores of a conversation are read besides the usual one, such as the ends of reasoning steps.

use std::sync::Arc;

use crate::{ItemError, ItemErrorKind};

/// The rule that selects these positions.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Steps {
    /// No other positions.
    #[default]
    None,
    /// After each token with this id.
    After(u32),
    /// After these numbers of tokens.
    At(Arc<[u32]>),
}

// === impl Steps ===

impl Steps {
    /// Returns the positions in a conversation, as numbers of tokens.
    ///
    /// # Errors
    /// If a given position is not in the conversation.
    pub fn of(&self, ids: &[u32]) -> Result<Arc<[u32]>, ItemError> {
        match self {
            Self::None => Ok(Arc::default()),
            Self::After(token) => Ok((1..).zip(ids).filter(|(_, id)| *id == token).map(|(count, _)| count).collect()),
            Self::At(positions) => match positions.iter().find(|it| !(1..=ids.len()).contains(&(**it as usize))) {
                Some(position) => Err(ItemErrorKind::Position { position: *position, tokens: ids.len() }.into()),
                None => Ok(Arc::clone(positions)),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn step_positions_are_token_counts_within_the_conversation() {
        let ids = [4, 9, 5, 9, 9];
        assert!(Steps::None.of(&ids).unwrap().is_empty());
        assert_eq!(Steps::After(9).of(&ids).unwrap()[..], [2, 4, 5]);
        assert!(Steps::After(7).of(&ids).unwrap().is_empty());
        assert_eq!(Steps::At([1, 5].into()).of(&ids).unwrap()[..], [1, 5]);
        for wrong in [0, 6] {
            let error = Steps::At([1, wrong].into()).of(&ids).unwrap_err();
            assert_eq!(error.to_string(), format!("cannot read a score after {wrong} tokens, the conversation has 5"));
        }
    }
}
