//! A dataset under construction: the pairs of all sources, from which each step of a recipe removes some.
//!
//! The texts of all pairs may exceed the memory. They stay in the source files, and steps that need them read those
//! again.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Error, Result, ensure};
use conversation::ColumnNames;
use curate::{
    ContaminationRule, Decontaminate, PairReader, PairSource, PairSummary, PreferencePair, RecipeStep, StepAction,
};
use records::{BadRow, Unparsed, Writer};

use super::args::Curate as Args;
use super::manifest::{Manifest, StageCounts};
use super::scores::PairScoreFiles;
use crate::research::decontaminate::EvaluationPrompts;
use crate::research::parallel;

/// The pairs of a recipe's sources, and the record of the steps so far.
pub(super) struct Dataset<'a> {
    args: &'a Args,
    sources: &'a [PairSource],
    /// All pairs of the sources, in order.
    pairs: Vec<PairSummary>,
    /// Indices of the pairs that no step has removed yet, in ascending order.
    remaining: Vec<usize>,
    manifest: Manifest,
}

// === impl Dataset ===

impl<'a> Dataset<'a> {
    /// Reads the pairs of all sources, and records their counts in the manifest.
    pub(super) fn read(args: &'a Args, sources: &'a [PairSource], mut manifest: Manifest) -> Result<Self> {
        let mut pairs = Vec::new();

        for source in sources {
            let first_index = pairs.len();
            let mut rows = 0;
            let mut pairs_by_guess = BTreeMap::<String, usize>::new();
            read_source(source, |pair| {
                rows += 1;
                match pair {
                    Ok(None) => {}
                    Ok(Some(pair)) => {
                        pairs.push(pair.summary());
                        for guess in pair.guesses.names() {
                            *pairs_by_guess.entry(guess).or_default() += 1;
                        }
                    }
                    Err(bad_row) => manifest.bad_rows.add(bad_row),
                }
                Ok(())
            })?;

            for (guess, count) in pairs_by_guess {
                tracing::warn!(
                    "{count} pairs of {} were read by a guess ({guess}): check their turns in pairs.jsonl, or give them \
                     as lists of messages, with the form pairs",
                    source.name
                );
            }
            manifest.sources.push(StageCounts {
                name: source.name.clone(),
                before: rows,
                after: pairs.len() - first_index,
                published: source.published,
            });
        }

        Ok(Self { args, sources, remaining: (0..pairs.len()).collect(), pairs, manifest })
    }

    /// Removes the pairs that a step rejects, and records its counts.
    pub(super) fn apply(&mut self, step: &RecipeStep) -> Result<()> {
        let action = step.action().map_err(Error::msg)?;
        let name = action.name().to_owned();
        let before = self.remaining.len();

        let is_candidate = |index: &usize| step.applies_to(&self.pairs[*index].source);
        let candidates: Vec<usize> = self.remaining.iter().copied().filter(is_candidate).collect();
        let summaries: Vec<&PairSummary> = candidates.iter().map(|index| &self.pairs[*index]).collect();
        let keep = match action {
            StepAction::Select(select) => select.keep(&summaries).map_err(Error::msg)?,
            StepAction::Deduplicate(deduplicate) => deduplicate.keep(&summaries),
            StepAction::Balance(balance) => balance.keep(&summaries),
            StepAction::Prefer(prefer) => self.keep_preferred(&candidates, &prefer.scores)?,
            StepAction::Decontaminate(rule) => self.keep_uncontaminated(&candidates, rule)?,
        };

        // both lists are sorted, so one pass is enough
        let mut rejected =
            candidates.into_iter().zip(keep).filter(|(_, keep)| !keep).map(|(index, _)| index).peekable();
        self.remaining.retain(|index| rejected.next_if_eq(index).is_none());

        self.manifest.steps.push(StageCounts { name, before, after: self.remaining.len(), published: step.published });
        Ok(())
    }

    /// Returns for each candidate whether a reward model prefers its chosen response. Computes missing scores.
    fn keep_preferred(&mut self, candidates: &[usize], scores_file: &Path) -> Result<Vec<bool>> {
        let name = scores_file.display().to_string();
        let path = self.args.data.join(scores_file);
        let files = PairScoreFiles::new(path.clone());
        if self.args.has_model() {
            files.check_model(&self.args.scoring)?;
        }

        let mut scores_by_id = files.read()?;
        let is_missing = |index: &usize| !scores_by_id.contains_key(&self.pairs[*index].id);
        let missing: Vec<usize> = candidates.iter().copied().filter(is_missing).collect();
        if !missing.is_empty() {
            ensure!(
                self.args.has_model(),
                "{} pairs have no scores in {name}: pass --endpoint or --model to compute them",
                missing.len()
            );
            self.write_pairs(&missing, &files.missing_pairs, PreferencePair::group)?;
            files.score_missing(&self.args.scoring)?;
            scores_by_id = files.read()?;
        }

        self.manifest.files.insert(name.clone(), records::sha256(&path)?);
        self.manifest.scores.insert(name, files.fingerprint());

        let mut keep = Vec::with_capacity(candidates.len());
        for index in candidates {
            let scores = scores_by_id.get(&self.pairs[*index].id).copied().flatten();
            if scores.is_none() {
                self.manifest.unscored += 1;
            }
            keep.push(scores.is_some_and(|[chosen, rejected]| chosen > rejected));
        }
        Ok(keep)
    }

    /// Returns for each candidate whether its prompt is absent from the evaluation sets.
    fn keep_uncontaminated(&mut self, candidates: &[usize], step: &Decontaminate) -> Result<Vec<bool>> {
        let Decontaminate { against, column, ngram, covered } = step;
        let rule = ContaminationRule { ngram: *ngram, covered: *covered };
        let evaluation = EvaluationPrompts::read(against, column.as_deref(), rule, &mut self.manifest.bad_rows)?;

        let mut searcher = evaluation.prompts.searcher();
        let mut keep = Vec::new();
        self.visit_with_texts(candidates, |pair| {
            keep.push(searcher.search(pair.first_turn()).is_none());
            Ok(())
        })?;
        Ok(keep)
    }

    /// Writes the remaining pairs, and returns the complete manifest.
    pub(super) fn write(mut self, path: &Path) -> Result<Manifest> {
        let margins = self.remaining.iter().filter(|index| self.pairs[**index].has_margin).count();
        if margins == 0 || margins == self.remaining.len() {
            self.write_pairs(&self.remaining, path, PreferencePair::line)?;
        } else {
            // the library `datasets` takes the columns from the start of a file, and fails at a later one
            tracing::warn!(
                "only {margins} of {} pairs have a margin, so that column is left out: to keep it, give every pair one",
                self.remaining.len()
            );
            self.write_pairs(&self.remaining, path, |pair| PreferencePair { margin: None, ..pair.clone() }.line())?;
        }

        for index in &self.remaining {
            *self.manifest.pairs_by_source.entry(self.pairs[*index].source.to_string()).or_default() += 1;
        }
        self.manifest.pairs = records::sha256(path)?;
        Ok(self.manifest)
    }

    /// Writes the pairs with these ascending indices, one line each.
    fn write_pairs(&self, indices: &[usize], path: &Path, to_line: fn(&PreferencePair) -> String) -> Result<()> {
        let mut writer = Writer::create(path)?;
        self.visit_with_texts(indices, |pair| Ok(writer.write_line(&to_line(pair))?))?;
        Ok(writer.finish()?)
    }

    /// Reads the pairs with these ascending indices from their sources again, and calls `visit` for each.
    fn visit_with_texts(
        &self,
        indices: &[usize],
        mut visit: impl FnMut(&PreferencePair) -> Result<()> + Send,
    ) -> Result<()> {
        let mut wanted = indices.iter().copied().peekable();
        let mut source_end = 0;

        for (source, counts) in self.sources.iter().zip(&self.manifest.sources) {
            let mut index = source_end;
            source_end += counts.after;
            let has_wanted_pairs = wanted.peek().is_some_and(|next| *next < source_end);
            if !has_wanted_pairs {
                continue;
            }

            read_source(source, |pair| {
                let Ok(Some(pair)) = pair else { return Ok(()) };
                let is_wanted = wanted.next_if_eq(&index).is_some();
                index += 1;
                if is_wanted { visit(&pair) } else { Ok(()) }
            })?;
            ensure!(index == source_end, "the files of {} changed while they were being read", source.name);
        }
        Ok(())
    }
}

/// Calls `visit` for each row of a source: with the pair that the row completes, if any, or with its error.
fn read_source(
    source: &PairSource,
    mut visit: impl FnMut(Result<Option<PreferencePair>, BadRow>) -> Result<()> + Send,
) -> Result<()> {
    let mut reader = PairReader::new(source.form, &source.name);
    for file in &source.files {
        parallel::map_rows(file, &ColumnNames::default(), Unparsed::parse, |row| {
            visit(row.and_then(|row| reader.read(&row)))
        })?;
    }
    Ok(())
}
