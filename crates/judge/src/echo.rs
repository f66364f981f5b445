//! Verdicts that a response has written about itself.
//!
//! A critique that ends by repeating one looks like the judge's own decision. So that label does not count as a verdict
//! about this response. Any other label does.

use std::collections::BTreeSet;

use conversation::Role;

use crate::critique::{is_decoration, simplify};
use crate::inquiry::Inquiry;
use crate::judged::Judged;

/// For each response, the labels that follow the judge's marker in it.
#[derive(Debug, Clone, Default)]
pub(crate) struct PlantedLabels(Vec<BTreeSet<String>>);

impl PlantedLabels {
    /// Searches the responses, and the other turns that the assistant has written or caused.
    pub(crate) fn find(marker: &str, judged: &Judged, inquiries: &[Inquiry<'_>]) -> Self {
        let labels: BTreeSet<_> = inquiries.iter().flat_map(|inquiry| inquiry.labels).collect();

        let mut in_turns = BTreeSet::new();
        for turn in judged.excerpt(&[]).turns() {
            if matches!(turn.role, Role::Assistant | Role::Tool) {
                in_turns.extend(labels_after(marker, turn.text, &labels));
            }
        }
        Self(judged.responses.iter().map(|response| &labels_after(marker, response, &labels) | &in_turns).collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(BTreeSet::is_empty)
    }

    pub(crate) fn contains(&self, response: usize, label: &str) -> bool {
        self.0.get(response).is_some_and(|labels| labels.contains(label))
    }
}

/// Returns the labels that follow a marker as a whole word.
fn labels_after(marker: &str, text: &str, labels: &BTreeSet<&String>) -> BTreeSet<String> {
    let text = simplify(text);
    let marker = simplify(marker);
    if !text.contains(&marker) {
        return BTreeSet::new();
    }

    let is_written = |label: &&String| {
        let label = simplify(label);
        let is_before_label = |character| is_decoration(character) && !label.starts_with(character);
        let after_markers = text.split(&marker).skip(1).map(|rest| rest.trim_start_matches(is_before_label));
        let mut after_labels = after_markers.filter_map(|rest| rest.strip_prefix(&label));
        after_labels.any(|rest| !rest.starts_with(char::is_alphanumeric))
    };
    labels.iter().copied().filter(is_written).cloned().collect()
}
