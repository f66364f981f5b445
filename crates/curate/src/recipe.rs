//! The definition of a data set, as read from a recipe file: sources, and steps that remove pairs, in order.
//!
//! This module does no I/O and no computation. It defines the format of a recipe, and checks it before any work starts.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::Deserialize;

use crate::{Balance, ContaminationRule, Duplicates, Form, Select};

/// A recipe.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Recipe {
    /// The sources of pairs, in the order of the output.
    pub sources: Vec<PairSource>,
    /// The steps, in the order in which they are applied.
    #[serde(default)]
    pub steps: Vec<RecipeStep>,
}

/// A data set.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PairSource {
    /// Name of the source, which steps and pairs refer to.
    pub name: String,
    /// Format of the rows.
    pub form: Form,
    /// Files of the data set, in order.
    pub files: Vec<PathBuf>,
    /// Published number of pairs in this source, for comparison with the actual number.
    pub published: Option<usize>,
}

/// A step. It has exactly one of the five actions.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RecipeStep {
    /// Sources that the step applies to; empty for all. Pairs of other sources are kept.
    #[serde(default)]
    pub sources: BTreeSet<String>,
    /// Published number of pairs of all sources after this step.
    pub published: Option<usize>,
    select: Option<Select>,
    prefer: Option<Prefer>,
    deduplicate: Option<Duplicates>,
    balance: Option<Balance>,
    decontaminate: Option<Decontaminate>,
}

/// Keeps the pairs whose chosen response has a higher score than the rejected one. The scores come from any reward
/// model.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Prefer {
    /// File with the scores, as written by `assay score`. Missing scores are added to it.
    pub scores: PathBuf,
}

/// Removes pairs whose prompts share words with those of evaluation sets.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Decontaminate {
    /// Files of the evaluation sets.
    pub against: Vec<PathBuf>,
    /// Column with their prompts, if it has an unusual name.
    pub column: Option<String>,
    /// See [`ContaminationRule::ngram`].
    #[serde(default = "ngram")]
    pub ngram: usize,
    /// See [`ContaminationRule::covered`].
    #[serde(default)]
    pub covered: f64,
}

/// The action of a step.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum StepAction<'a> {
    /// Keeps the best pairs of each category, by the rewards in the data sets.
    Select(&'a Select),
    /// Keeps the pairs that a reward model agrees with.
    Prefer(&'a Prefer),
    /// Keeps the first of several identical pairs.
    Deduplicate(Duplicates),
    /// Keeps a maximum number of pairs of each domain.
    Balance(Balance),
    /// Keeps the pairs that share no words with evaluation sets.
    Decontaminate(&'a Decontaminate),
}

fn ngram() -> usize {
    ContaminationRule::default().ngram
}

// === impl Recipe ===

impl Recipe {
    /// Checks the recipe beyond its keys and types.
    ///
    /// # Errors
    /// The first problem and its place.
    pub fn check(&self) -> Result<(), String> {
        let mut names = BTreeSet::new();
        if let Some(twice) = self.sources.iter().find(|source| !names.insert(&source.name)) {
            return Err(format!("sources: {} is listed twice", twice.name));
        }
        if let Some(empty) = self.sources.iter().find(|source| source.files.is_empty()) {
            return Err(format!("sources: {} has no files", empty.name));
        }
        // pairs can have a source of their own
        let open = self.sources.iter().any(|source| source.form == Form::Pairs);
        for (number, step) in self.steps.iter().enumerate() {
            let at = |problem: String| format!("steps[{number}]: {problem}");
            let unknown = step.names().find(|name| !open && !names.contains(name));
            if let Some(name) = unknown {
                return Err(at(format!("there is no source {name}")));
            }
            step.action().and_then(|action| action.check()).map_err(at)?;
        }
        Ok(())
    }

    /// Removes a source, and the steps that apply only to it. The published numbers of pairs are removed too, because
    /// they no longer apply.
    ///
    /// # Errors
    /// If there is no source with this name.
    pub fn remove_source(&mut self, source: &str) -> Result<(), String> {
        let Some(place) = self.sources.iter().position(|it| it.name == source) else {
            return Err(format!("there is no source {source}"));
        };
        self.sources.remove(place);
        // an empty list would apply the step to all sources
        self.steps.retain_mut(|step| !step.sources.remove(source) || !step.sources.is_empty());
        self.steps.iter_mut().for_each(|step| step.published = None);
        Ok(())
    }

    /// Returns the file lists of all data sets in the recipe, so that the caller can resolve the paths.
    pub fn files(&mut self) -> impl Iterator<Item = &mut Vec<PathBuf>> {
        let against = self.steps.iter_mut().filter_map(|step| step.decontaminate.as_mut()).map(|it| &mut it.against);
        self.sources.iter_mut().map(|source| &mut source.files).chain(against)
    }
}

// === impl RecipeStep ===

impl RecipeStep {
    /// Returns the action of the step.
    ///
    /// # Errors
    /// If there is no action, or more than one.
    pub fn action(&self) -> Result<StepAction<'_>, String> {
        let given = [
            self.select.as_ref().map(StepAction::Select),
            self.prefer.as_ref().map(StepAction::Prefer),
            self.deduplicate.map(StepAction::Deduplicate),
            self.balance.map(StepAction::Balance),
            self.decontaminate.as_ref().map(StepAction::Decontaminate),
        ];
        let mut given = given.into_iter().flatten();
        match (given.next(), given.next()) {
            (Some(action), None) => Ok(action),
            _ => Err("expected one of select, prefer, deduplicate, balance and decontaminate".to_owned()),
        }
    }

    /// True if the step applies to pairs of this source.
    pub fn applies_to(&self, source: &str) -> bool {
        self.sources.is_empty() || self.sources.contains(source)
    }

    /// Returns the names of all sources in the step.
    fn names(&self) -> impl Iterator<Item = &String> {
        self.sources.iter().chain(self.select.iter().flat_map(|select| select.offsets.keys()))
    }
}

// === impl StepAction ===

impl StepAction<'_> {
    /// Returns the key of the action in a recipe.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Select(_) => "select",
            Self::Prefer(_) => "prefer",
            Self::Deduplicate(_) => "deduplicate",
            Self::Balance(_) => "balance",
            Self::Decontaminate(_) => "decontaminate",
        }
    }

    fn check(&self) -> Result<(), String> {
        let part = |name: &str, part: f64| match (0.0..=1.0).contains(&part) {
            true => Ok(()),
            false => Err(format!("{name} is {part}, expected 0 to 1")),
        };
        match self {
            Self::Select(Select { shares, rest, .. }) => {
                shares.iter().try_for_each(|(category, share)| part(category, *share))?;
                part("rest", *rest)
            }
            Self::Decontaminate(Decontaminate { ngram: 0, .. }) => Err("ngram is 0, expected 1 or more".to_owned()),
            Self::Decontaminate(Decontaminate { covered, .. }) => part("covered", *covered),
            Self::Prefer(_) | Self::Deduplicate(_) | Self::Balance(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
