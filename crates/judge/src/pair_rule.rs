//! Tells under which rubrics a judge compares responses. A gateway sends this rule to clients that read rows themselves.

use std::sync::Arc;

use conversation::{ModelNeeds, RubricLines};
use serde::{Deserialize, Serialize};

use crate::rubric::{CriterionKind, Rubric, RubricReader};

/// The part of a judge that decides the types of criteria. Its JSON is a part of the protocol.
#[derive(Debug, Deserialize, Serialize)]
pub struct PairRule {
    pub(crate) reader: RubricReader,
    pub(crate) default_kind: CriterionKind,
}

impl PairRule {
    /// Returns the needs of its judge. `has_own_pairs` is true if that compares the responses of rows without a rubric.
    pub fn into_needs(self, has_own_pairs: bool, lines: Option<RubricLines>) -> ModelNeeds {
        ModelNeeds::Rubric(Arc::new(move |json| match Rubric::from_json(json, &self.reader, lines) {
            Ok(Some(rubric)) => {
                rubric.criteria().iter().any(|each| each.kind_or(self.default_kind) == CriterionKind::Pair)
            }
            Ok(None) => has_own_pairs,
            Err(_) => false,
        }))
    }
}
