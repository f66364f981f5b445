//! A file with a reward model's scores of pairs, in the format of `assay score`. Missing scores are computed and added.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use engine::Purpose;
use model::Output;
use proto::v1::{Model, Status};
use records::{BadRow, Row, Rows, Writer};
use serde_json::Value;

use crate::args::ScorerArgs;
use crate::connection;
use crate::resume::renew;
use crate::score::ScorerPlan;
use crate::score::args::Score;

/// The scores of the chosen and the rejected response; None if the model cannot score them.
type Both = Option<[f64; 2]>;

/// The scores by the id of the pair.
pub(super) type PairScores = HashMap<u128, Both>;

/// A file of scores, and the temporary files beside it.
pub(super) struct Files {
    scores: PathBuf,
    /// Pairs without scores, the input of `assay score`.
    pub(super) missing: PathBuf,
    /// The output of `assay score`.
    new: PathBuf,
    /// The `--stats` of that run.
    new_stats: PathBuf,
    /// The stats of the existing scores, which have the model's fingerprint.
    stats: PathBuf,
}

// === impl Files ===

impl Files {
    pub(super) fn new(scores: PathBuf) -> Self {
        let [missing, new, new_stats, stats] =
            ["missing.jsonl", "new.jsonl", "new.stats.json", "stats.json"].map(|name| scores.with_extension(name));
        Self { scores, missing, new, new_stats, stats }
    }

    /// Returns the fingerprint of the model that computed the scores; None if it is unknown.
    pub(super) fn fingerprint(&self) -> Option<String> {
        let stats: Value = serde_json::from_slice(&fs::read(&self.stats).ok()?).ok()?;
        stats["fingerprint"].as_str().filter(|fingerprint| !fingerprint.is_empty()).map(str::to_owned)
    }

    /// Refuses existing scores if they come from another model than `scorer`.
    pub(super) fn check(&self, scorer: &ScorerArgs) -> Result<()> {
        if !self.scores.exists() || scorer.remote.mixed_versions {
            return Ok(());
        }
        let (known, (wanted, earlier)) = (self.fingerprint(), fingerprints(scorer)?);
        let whose = match known {
            Some(mut known) => {
                renew(&mut known, &wanted, &earlier);
                if known == wanted {
                    return Ok(());
                }
                format!("are from another model: their fingerprint is {known}, expected {wanted}")
            }
            None => format!("may be from another model: {} does not record their fingerprint", self.stats.display()),
        };
        bail!(
            "the scores in {} {whose}; remove that file to recompute them, or run without a model to use them",
            self.scores.display()
        )
    }

    /// Reads all scores.
    pub(super) fn read(&self) -> Result<PairScores> {
        let mut scores = PairScores::new();
        if self.scores.exists() {
            each(&self.scores, |_, id, both| {
                scores.insert(id, both);
                Ok(())
            })?;
        }
        Ok(scores)
    }

    /// Computes the missing scores and adds them to the file. If it is interrupted, the next call continues.
    pub(super) fn complete(&self, scorer: &ScorerArgs) -> Result<()> {
        let [input, output, stats] = [&self.missing, &self.new, &self.new_stats].map(PathBuf::clone);
        crate::score::run(&Score::of_files(vec![input], output, stats, scorer.clone()))?;
        let mut writer = Writer::create(&self.scores)?;
        for file in [&self.scores, &self.new].into_iter().filter(|file| file.exists()) {
            each(file, |row, _, _| Ok(writer.line(row.text())?))?;
        }
        fs::rename(&self.new_stats, &self.stats).context("cannot record which model computed the scores")?;
        writer.finish()?;
        [&self.missing, &self.new]
            .into_iter()
            .try_for_each(fs::remove_file)
            .context("cannot remove the temporary files")
    }
}

/// Returns the fingerprint of the selected model, and those that earlier kernels gave to its weights. Does not load them.
fn fingerprints(scorer: &ScorerArgs) -> Result<(String, Vec<String>)> {
    if scorer.remote.is_wanted() {
        let plan = ScorerPlan::new(scorer, Output::Score)?;
        let (client, _) = connection::runtime()?.block_on(plan.connect())?;
        let Model { fingerprint, earlier_fingerprints, .. } = client.model().clone();
        return Ok((fingerprint, earlier_fingerprints));
    }
    let (ranks, budget) = (scorer.tensor_parallel, scorer.max_batch_tokens.get());
    let computes = scorer.compute.computes(ranks, budget)?;
    let identity =
        engine::open(&scorer.spec(), &scorer.hub.options(), Purpose::Compute)?.identity(&computes, ranks.get())?;
    let earlier = identity.fingerprints.earlier_of(&identity.replica);
    Ok((identity.replica, earlier))
}

/// Calls `visit` for each final score of a file. Skips temporary failures.
fn each(file: &Path, mut visit: impl FnMut(&Row, u128, Both) -> Result<()>) -> Result<()> {
    for row in Rows::open(file)? {
        let row = row??;
        if let Some((id, both)) = read(&row)? {
            visit(&row, id, both)?;
        }
    }
    Ok(())
}

/// Parses the id and the scores of a row. Returns None for a temporary failure, which is tried again.
fn read(row: &Row) -> Result<Option<(u128, Both)>, BadRow> {
    let id = u128::from_str_radix(&row.need::<String>("id")?, 16).map_err(|_| row.bad("id is not a valid pair id"))?;
    let status: Vec<String> = row.get("status")?.unwrap_or_default();
    let passing = [Status::Unavailable, Status::DeadlineExceeded].map(Status::word);
    if status.iter().any(|status| passing.contains(status)) {
        return Ok(None);
    }
    let [chosen, rejected] = row.need::<[Option<f64>; 2]>("scores")?;
    Ok(Some((id, chosen.zip(rejected).map(<[f64; 2]>::from))))
}
