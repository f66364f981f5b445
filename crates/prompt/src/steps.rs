//! Positions at which a conversation has scores besides its final one, such as the ends of reasoning steps.

use std::sync::Arc;

use conversation::{ItemError, ItemErrorKind};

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
    /// If a position of [`Steps::At`] is not in the conversation.
    pub fn positions(&self, ids: &[u32]) -> Result<Arc<[u32]>, ItemError> {
        match self {
            Self::None => Ok(Arc::default()),
            Self::After(step_id) => {
                let step_ends = (1..).zip(ids).filter(|(_, id)| *id == step_id);
                Ok(step_ends.map(|(position, _)| position).collect())
            }
            Self::At(positions) => {
                let tokens = ids.len();
                match positions.iter().copied().find(|position| !(1..=tokens).contains(&(*position as usize))) {
                    Some(position) => Err(ItemErrorKind::Position { position, tokens }.into()),
                    None => Ok(Arc::clone(positions)),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests;
