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
    #[serde(default = "default_ngram")]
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

fn default_ngram() -> usize {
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
        if let Some(duplicate) = self.sources.iter().find(|source| !names.insert(&source.name)) {
            return Err(format!("sources: {} is listed twice", duplicate.name));
        }
        if let Some(empty) = self.sources.iter().find(|source| source.files.is_empty()) {
            return Err(format!("sources: {} has no files", empty.name));
        }

        // pairs can have a source of their own
        let has_own_sources = self.sources.iter().any(|source| source.form == Form::Pairs);
        for (index, step) in self.steps.iter().enumerate() {
            let in_step = |problem: String| format!("steps[{index}]: {problem}");
            let unknown = step.names().find(|name| !has_own_sources && !names.contains(name));
            if let Some(name) = unknown {
                return Err(in_step(format!("there is no source {name}")));
            }
            step.action().and_then(|action| action.check()).map_err(in_step)?;
        }
        Ok(())
    }

    /// Removes a source, and the steps that apply only to it. The published numbers of pairs are removed too, because
    /// they no longer apply.
    ///
    /// # Errors
    /// If there is no source with this name.
    pub fn remove_source(&mut self, source: &str) -> Result<(), String> {
        let Some(index) = self.sources.iter().position(|known| known.name == source) else {
            return Err(format!("there is no source {source}"));
        };
        self.sources.remove(index);

        // an empty list would apply the step to all sources
        self.steps.retain_mut(|step| !step.sources.remove(source) || !step.sources.is_empty());
        for step in &mut self.steps {
            step.published = None;
        }
        Ok(())
    }

    /// Returns the file lists of all data sets in the recipe, so that the caller can resolve the paths.
    pub fn files(&mut self) -> impl Iterator<Item = &mut Vec<PathBuf>> {
        let against =
            self.steps.iter_mut().filter_map(|step| step.decontaminate.as_mut()).map(|action| &mut action.against);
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
        let actions = [
            self.select.as_ref().map(StepAction::Select),
            self.prefer.as_ref().map(StepAction::Prefer),
            self.deduplicate.map(StepAction::Deduplicate),
            self.balance.map(StepAction::Balance),
            self.decontaminate.as_ref().map(StepAction::Decontaminate),
        ];
        let mut actions = actions.into_iter().flatten();
        match (actions.next(), actions.next()) {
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
        let check_share = |name: &str, share: f64| {
            if (0.0..=1.0).contains(&share) { Ok(()) } else { Err(format!("{name} is {share}, expected 0 to 1")) }
        };

        match self {
            Self::Select(Select { shares, rest, .. }) => {
                shares.iter().try_for_each(|(category, share)| check_share(category, *share))?;
                check_share("rest", *rest)
            }
            Self::Decontaminate(Decontaminate { ngram: 0, .. }) => Err("ngram is 0, expected 1 or more".to_owned()),
            Self::Decontaminate(Decontaminate { covered, .. }) => check_share("covered", *covered),
            Self::Prefer(_) | Self::Deduplicate(_) | Self::Balance(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
