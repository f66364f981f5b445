//! A criterion as one judge asks it: with its wording, its labels and the value of each label.

use std::iter;
use std::sync::Arc;

use conversation::{ItemErrorKind, format_fields, placeholders};
use prompt::remove_markers;

use crate::columns::{ColumnValues, single_braces, unfilled};
use crate::error::invalid;
use crate::rubric::{Criterion, CriterionKind};
use crate::wording::{ShownCriterion, ShownOption, VARIABLE_NAMES, Wording};

/// A criterion and the wording that asks it.
#[derive(Clone, Copy)]
pub(crate) struct Inquiry<'a> {
    pub(crate) criterion: &'a Criterion,
    pub(crate) wording: &'a Wording,
    /// The labels; as many as the options, if there are any.
    pub(crate) labels: &'a [String],
    pub(crate) columns: &'a Arc<ColumnValues>,
}

impl<'a> Inquiry<'a> {
    /// Selects the labels of a criterion, and checks that its options fit its type.
    pub(crate) fn new(
        criterion: &'a Criterion,
        wording: &'a Wording,
        columns: &'a Arc<ColumnValues>,
    ) -> Result<Self, ItemErrorKind> {
        check_options(criterion, wording.kind)?;

        let has_own_labels = !criterion.labels.is_empty();
        let labels = if has_own_labels { &criterion.labels } else { &wording.section.labels };
        let count = match criterion.options.len() {
            _ if wording.kind.is_binary() => 2,
            0 => labels.len().max(2),
            options => options,
        };

        match labels.get(..count) {
            Some(used) if used.len() == labels.len() || !has_own_labels => {
                Ok(Self { criterion, wording, labels: used, columns })
            }
            _ if has_own_labels => {
                Err(invalid(format!("the criterion needs {count} labels, and has {}", labels.len())))
            }
            _ => Err(ItemErrorKind::TooManyQuestions(format!(
                "{count} options exceed the {} labels that the judge has for a {}: give labels, or use fewer options",
                labels.len(),
                wording.kind
            ))),
        }
    }

    pub(crate) fn is_pair(&self) -> bool {
        self.wording.kind == CriterionKind::Pair
    }

    /// Returns the size of a question in bytes, without the judged text and the chat template.
    pub(crate) fn bytes(&self) -> usize {
        let copies_of_columns = self.placeholders().count() + usize::from(!self.wording.columns.is_empty());
        self.criterion.bytes() + self.wording.bytes() + copies_of_columns * self.columns.bytes
    }

    fn texts(self) -> impl Iterator<Item = &'a str> {
        iter::once(self.criterion.text.as_str()).chain(self.criterion.options.iter().map(|option| option.text.as_str()))
    }

    fn placeholders(self) -> impl Iterator<Item = &'a str> {
        self.texts().flat_map(placeholders).filter(|found| !found.is_escaped).map(|found| found.name)
    }

    /// Returns the names of the columns that the criterion and the wording read.
    pub(crate) fn column_names(self) -> impl Iterator<Item = &'a str> {
        self.placeholders().chain(self.wording.columns.iter().map(String::as_str))
    }

    /// Returns the names that the criterion has in single braces.
    pub(crate) fn format_fields(self) -> impl Iterator<Item = &'a str> {
        self.texts().flat_map(format_fields)
    }

    /// Refuses placeholders that no row could fill. Criteria about code may have other names in single braces.
    pub(crate) fn check_placeholders(&self) -> Result<(), ItemErrorKind> {
        if let Some(name) = self.placeholders().find(|name| VARIABLE_NAMES.contains(name)) {
            return Err(invalid(format!("only a wording can show {{{{ {name} }}}}: refer to it in words")));
        }
        match self.format_fields().find(|name| name.starts_with("reference") || *name == "ground_truth") {
            Some(name) => Err(single_braces(name)),
            None => Ok(()),
        }
    }

    /// Refuses a rating with other levels than the labels of its wording.
    pub(crate) fn check_whole_scale(&self) -> Result<(), ItemErrorKind> {
        let scale = &self.wording.section.labels;
        if self.wording.kind == CriterionKind::Rating && self.labels != scale.as_slice() {
            return Err(invalid(format!(
                "the judge always rates with {}: give exactly these levels",
                scale.join(", ")
            )));
        }
        Ok(())
    }

    /// Checks that the columns have been read.
    pub(crate) fn check_is_filled(&self) -> Result<(), ItemErrorKind> {
        match self.column_names().find(|name| !self.columns.values.contains_key(*name)) {
            Some(name) => Err(unfilled(name)),
            None => Ok(()),
        }
    }

    /// Refuses a criterion of which the judge would not read everything.
    pub(crate) fn check_is_shown(&self) -> Result<(), ItemErrorKind> {
        let shows = self.wording.shows;
        let hidden = if !shows.criterion {
            "criteria"
        } else if !shows.option_texts && self.criterion.options.iter().any(|option| !option.text.is_empty()) {
            "options"
        } else if !shows.labels && !self.wording.section.labels.starts_with(self.labels) {
            "labels"
        } else {
            return Ok(());
        };

        let kind = self.wording.kind;
        Err(invalid(format!(
            "the judge's wording for {kind} does not show {hidden}, so they would have no effect: leave them out, or \
             use another judge"
        )))
    }

    /// Returns the value of each label of a choice or a rating.
    pub(crate) fn values(&self) -> Vec<f64> {
        let given = |index: usize| self.criterion.options.get(index).and_then(|option| option.value);
        (0..self.labels.len()).map(|index| given(index).unwrap_or(index as f64)).collect()
    }

    /// Returns the criterion as the templates see it.
    pub(crate) fn show(&self) -> ShownCriterion {
        let option = |index: usize| ShownOption {
            label: remove_markers(self.labels[index].trim()),
            text: self.criterion.options.get(index).map(|option| self.columns.fill(&option.text)).unwrap_or_default(),
        };
        let options = (0..self.labels.len()).map(option).collect();
        ShownCriterion {
            criterion: self.columns.fill(&self.criterion.text),
            options,
            columns: Arc::clone(self.columns),
        }
    }
}

fn check_options(criterion: &Criterion, kind: CriterionKind) -> Result<(), ItemErrorKind> {
    let count = criterion.options.len();
    let values: Vec<f64> = criterion.options.iter().filter_map(|option| option.value).collect();
    let has_weight = criterion.weight != 0.0;

    let problem = match kind {
        CriterionKind::Pair if count > 0 => "a pair has no options",
        CriterionKind::YesNo if ![0, 2].contains(&count) || !values.is_empty() => {
            "the options of yes_no are the two meanings of yes and no, without values"
        }
        CriterionKind::Choice if count < 2 => "a choice needs at least two options",
        CriterionKind::Rating if count == 1 => "a rating needs at least two levels",
        CriterionKind::Rating if !values.is_sorted() => {
            "levels go from the lowest value to the highest: reorder them, or make them the options of a choice"
        }
        CriterionKind::Choice if values.is_empty() && has_weight => {
            "a choice counts in the reward by the values of its options: give each a value, or set the weight to 0"
        }
        _ if has_weight && !values.is_empty() && values.iter().all(|value| *value == values[0]) => {
            "all options have the same value: give them different ones, or set the weight to 0"
        }
        _ => return Ok(()),
    };
    Err(invalid(problem))
}
