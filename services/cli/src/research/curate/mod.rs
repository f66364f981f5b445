//! `assay curate`: creates a dataset of preference pairs from a recipe.
//!
//! The texts of all pairs may exceed the memory. They stay in the source files, and steps that need them read those
//! again.

pub(crate) mod args;
mod manifest;
mod scores;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::mem;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Error, Result, anyhow, ensure};
use curate::{
    ContaminationRule, Decontaminate, PairReader, PairSource, PairSummary, PreferencePair, Recipe, RecipeStep,
    StepAction,
};
use records::{BadRow, BadRows, Row, Unparsed, Writer};

use self::args::Curate as Args;
use self::manifest::{Manifest, StageCounts};
use self::scores::Files;
use super::decontaminate::EvaluationPrompts;
use super::stream;
use crate::{screen, sources};

/// A dataset under construction.
struct CurationRun<'a> {
    args: &'a Args,
    sources: &'a [PairSource],
    /// All pairs of the sources, in order.
    pairs: Vec<PairSummary>,
    /// Indices of the pairs that no step has removed yet.
    kept: Vec<usize>,
    bad: BadRows,
    manifest: Manifest,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let mut recipe: Recipe = runtime::config::load(&args.recipe)?;
    let checked = recipe.check().and_then(|()| args.without.iter().try_for_each(|source| recipe.remove_source(source)));
    checked.map_err(|problem| anyhow!("{}: {problem}", args.recipe.display()))?;
    let files = find(&mut recipe, args)?;
    stream::check(files.values(), &args.output)?;
    std::fs::create_dir_all(&args.output).with_context(|| format!("cannot write {}", args.output.display()))?;
    let (digest, without) = (records::sha256(&args.recipe)?, args.without.clone());
    let manifest = Manifest { recipe: digest, without, ..Manifest::default() };
    let (pairs, kept, bad) = (Vec::new(), Vec::new(), BadRows::default());
    let mut run = CurationRun { args, sources: &recipe.sources, pairs, kept, bad, manifest };
    files.into_iter().try_for_each(|(name, file)| run.hash(name, &file))?;
    recipe.sources.iter().try_for_each(|source| run.read(source))?;
    run.kept = (0..run.pairs.len()).collect();
    for (number, step) in recipe.steps.iter().enumerate() {
        run.step(step).with_context(|| format!("{}: steps[{number}]", args.recipe.display()))?;
    }
    run.finish()
}

/// Finds the files that a recipe names, in the data folder or on the hub. Returns them by names that do not depend on
/// their location.
fn find(recipe: &mut Recipe, args: &Args) -> Result<BTreeMap<String, PathBuf>> {
    let hub = args.scorer.hub.options();
    let mut all = BTreeMap::new();
    for files in recipe.files() {
        for name in mem::take(files) {
            let local = args.data.join(&name);
            let is_data = |part: &OsStr| records::is_data(part.as_ref());
            let is_data_set = name.is_relative() && name.iter().nth(1).is_some_and(|second| !is_data(second));
            let place = match is_data_set && records::files(&local).is_err() {
                true => format!("hf://{}", name.display()).into(),
                false => local,
            };
            for file in sources::files(&[place], &hub)? {
                let end = file.file_name().unwrap_or_default();
                let is_file = name.ends_with(end) || name.to_string_lossy().contains('*');
                let name = if is_file { name.with_file_name(end) } else { name.join(end) };
                all.insert(name.display().to_string(), file.clone());
                files.push(file);
            }
        }
    }
    Ok(all)
}

/// Reads the pairs of a source. `take` also receives the errors of unreadable rows.
fn read(
    source: &PairSource,
    mut take: impl FnMut(Result<Option<PreferencePair>, BadRow>) -> Result<()> + Send,
) -> Result<()> {
    let mut reader = PairReader::new(source.form, &source.name);
    for file in &source.files {
        let parse = |(): &mut (), row: Unparsed| row.parse();
        let pair = |row: Result<Row, BadRow>| take(row.and_then(|row| reader.read(&row)));
        stream::each(file, || (), parse, pair)?;
    }
    Ok(())
}

// === impl CurationRun ===

impl CurationRun<'_> {
    /// Records the SHA-256 of an input file.
    fn hash(&mut self, name: String, file: &Path) -> Result<()> {
        self.manifest.files.insert(name, records::sha256(file)?);
        Ok(())
    }

    /// Reads the pairs of a source and records their counts.
    fn read(&mut self, source: &PairSource) -> Result<()> {
        let (mut rows, before) = (0, self.pairs.len());
        read(source, |pair| {
            rows += 1;
            match pair {
                Ok(pair) => self.pairs.extend(pair.as_ref().map(PreferencePair::entry)),
                Err(row) => self.bad.add(row),
            }
            Ok(())
        })?;
        let (name, after) = (source.name.clone(), self.pairs.len() - before);
        self.manifest.sources.push(StageCounts { name, before: rows, after, published: source.published });
        Ok(())
    }

    /// Calls `take` for the pairs with these indices, in order, with their texts.
    fn texts(&self, wanted: &[usize], mut take: impl FnMut(&PreferencePair) -> Result<()> + Send) -> Result<()> {
        let (mut wanted, mut end) = (wanted.iter().peekable(), 0);
        for (source, StageCounts { after, .. }) in self.sources.iter().zip(&self.manifest.sources) {
            let mut place = end;
            end += after;
            if wanted.peek().is_none_or(|next| **next >= end) {
                continue;
            }
            read(source, |pair| {
                let Ok(Some(pair)) = pair else { return Ok(()) };
                let is_wanted = wanted.next_if(|next| **next == place).is_some();
                place += 1;
                if is_wanted { take(&pair) } else { Ok(()) }
            })?;
            ensure!(place == end, "the files of {} changed while they were being read", source.name);
        }
        Ok(())
    }

    fn step(&mut self, step: &RecipeStep) -> Result<()> {
        let action = step.action().map_err(Error::msg)?;
        let (name, before) = (action.name().to_owned(), self.kept.len());
        let applies_to = |place: &usize| step.applies_to(&self.pairs[*place].source);
        let places: Vec<usize> = self.kept.iter().copied().filter(applies_to).collect();
        let pairs: Vec<&PairSummary> = places.iter().map(|place| &self.pairs[*place]).collect();
        let keep = match action {
            StepAction::Select(select) => select.keep(&pairs).map_err(Error::msg)?,
            StepAction::Deduplicate(same) => same.keep(&pairs),
            StepAction::Balance(balance) => balance.keep(&pairs),
            StepAction::Prefer(prefer) => self.prefer(&places, &prefer.scores)?,
            StepAction::Decontaminate(rule) => self.decontaminate(&places, rule)?,
        };
        let left_out = places.into_iter().zip(keep).filter(|(_, keep)| !keep);
        let mut left_out = left_out.map(|(place, _)| place).peekable();
        self.kept.retain(|place| left_out.next_if_eq(place).is_none());
        self.manifest.steps.push(StageCounts { name, before, after: self.kept.len(), published: step.published });
        Ok(())
    }

    /// Returns for each pair whether a reward model prefers the chosen response. Computes missing scores.
    fn prefer(&mut self, places: &[usize], file: &Path) -> Result<Vec<bool>> {
        let path = self.args.data.join(file);
        let files = Files::new(path.clone());
        if self.args.has_scorer() {
            files.check(&self.args.scorer)?;
        }
        let mut scores = files.read()?;
        let is_missing = |place: &usize| !scores.contains_key(&self.pairs[*place].id);
        let missing: Vec<usize> = places.iter().copied().filter(is_missing).collect();
        if !missing.is_empty() {
            let (count, name) = (missing.len(), file.display());
            ensure!(
                self.args.has_scorer(),
                "{count} pairs have no scores in {name}: pass --endpoint or --model to compute them"
            );
            let mut writer = Writer::create(&files.missing)?;
            self.texts(&missing, |pair| Ok(writer.line(&pair.group())?))?;
            writer.finish()?;
            files.complete(&self.args.scorer)?;
            scores = files.read()?;
        }
        self.hash(file.display().to_string(), &path)?;
        self.manifest.scores.insert(file.display().to_string(), files.fingerprint());
        let scores = places.iter().map(|place| scores.get(&self.pairs[*place].id).copied().flatten());
        let scores: Vec<_> = scores.collect();
        self.manifest.unscored += scores.iter().filter(|scores| scores.is_none()).count();
        Ok(scores.iter().map(|scores| scores.is_some_and(|[chosen, rejected]| chosen > rejected)).collect())
    }

    /// Returns for each pair whether its prompt is absent from the evaluation sets.
    fn decontaminate(&mut self, places: &[usize], step: &Decontaminate) -> Result<Vec<bool>> {
        let Decontaminate { against, column, ngram, covered } = step;
        let rule = ContaminationRule { ngram: *ngram, covered: *covered };
        let evaluation = EvaluationPrompts::read(against, column.as_deref(), rule, &mut self.bad)?;
        let (mut searcher, mut keep) = (evaluation.prompts.searcher(), Vec::new());
        self.texts(places, |pair| {
            keep.push(searcher.search(pair.first_turn()).is_none());
            Ok(())
        })?;
        Ok(keep)
    }

    /// Writes the pairs and the manifest.
    fn finish(mut self) -> Result<ExitCode> {
        let path = self.args.output.join("pairs.jsonl");
        let mut writer = Writer::create(&path)?;
        self.texts(&self.kept, |pair| Ok(writer.line(&pair.line())?))?;
        writer.finish()?;
        for pair in &self.kept {
            *self.manifest.kept.entry(self.pairs[*pair].source.to_string()).or_default() += 1;
        }
        self.manifest.pairs = records::sha256(&path)?;
        let sound = self.manifest.close(mem::take(&mut self.bad));
        let mut writer = Writer::create(&self.args.output.join("manifest.json"))?;
        writer.line(&serde_json::to_string_pretty(&self.manifest)?)?;
        writer.finish()?;
        screen::print(&self.manifest.text())?;
        Ok(ExitCode::from(if sound { 0 } else { crate::SOME_FAILED }))
    }
}
