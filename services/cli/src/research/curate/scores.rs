//! A file with a reward model's scores of pairs, in the format of `assay score`. Missing scores are computed and added.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use job::{ScoreLine, ScoreLines, ScoreStats};
use records::{BadRow, Writer};
use reward::Readers;

use crate::args::ScoringArgs;
use crate::research::fingerprints::ModelFingerprints;
use crate::score::{self, ConnectionPlan};

/// The scores of the chosen and the rejected response; `None` if the model cannot score the pair.
type PairScores = Option<[f64; 2]>;

/// A file of scores, and the files beside it.
pub(super) struct PairScoreFiles {
    scores: PathBuf,
    /// The stats of the job that computed the scores. They have the fingerprint of its model.
    stats: PathBuf,
    /// The pairs without scores: the input of the next job.
    pub(super) missing_pairs: PathBuf,
    /// The output of that job, until it is added to `scores`.
    new_scores: PathBuf,
    new_stats: PathBuf,
}

/// A line whose result will not change in another run.
struct FinalScores {
    pair_id: u128,
    scores: PairScores,
}

// === impl PairScoreFiles ===

impl PairScoreFiles {
    pub(super) fn new(scores: PathBuf) -> Self {
        Self {
            stats: scores.with_extension("stats.json"),
            missing_pairs: scores.with_extension("missing.jsonl"),
            new_scores: scores.with_extension("new.jsonl"),
            new_stats: scores.with_extension("new.stats.json"),
            scores,
        }
    }

    /// Returns the fingerprint of the model that computed the scores; `None` if it is unknown.
    pub(super) fn fingerprint(&self) -> Option<String> {
        ScoreStats::read_fingerprint(&self.stats).ok().filter(|fingerprint| !fingerprint.is_empty())
    }

    /// Refuses existing scores if they come from another model than `scoring` selects. Removes those of another reader.
    pub(super) fn check_model(&self, scoring: &ScoringArgs) -> Result<()> {
        if !self.scores.exists() || scoring.remote.mixed_versions {
            return Ok(());
        }

        let (ModelFingerprints { current, earlier }, readers) = describe_model(scoring)?;
        let problem = match self.fingerprint() {
            Some(mut stored) => {
                job::upgrade_fingerprint(&mut stored, &current, &earlier);
                if stored == current {
                    return self.remove_outdated(&readers);
                }
                format!("are from another model: their fingerprint is {stored}, expected {current}")
            }
            None => format!("may be from another model: {} does not record their fingerprint", self.stats.display()),
        };

        bail!(
            "the scores in {} {problem}; remove that file to recompute them, or run without a model to use them",
            self.scores.display()
        )
    }

    fn remove_outdated(&self, readers: &Readers) -> Result<()> {
        if ScoreStats::read_readers(&self.stats) == *readers {
            return Ok(());
        }

        let path = self.scores.display();
        tracing::warn!("{path} was scored with another version of the reader: scoring it again");
        fs::remove_file(&self.scores).with_context(|| format!("cannot remove {path}"))
    }

    /// Reads all scores, by the id of their pair.
    pub(super) fn read(&self) -> Result<HashMap<u128, PairScores>> {
        let mut scores_by_id = HashMap::new();
        if !self.scores.exists() {
            return Ok(scores_by_id);
        }

        for line in ScoreLines::open(&self.scores)? {
            if let Some(FinalScores { pair_id, scores }) = final_scores(&line?)? {
                scores_by_id.insert(pair_id, scores);
            }
        }
        Ok(scores_by_id)
    }

    /// Scores the missing pairs and adds them to the file. If it is interrupted, the next call continues.
    pub(super) fn score_missing(&self, scoring: &ScoringArgs) -> Result<()> {
        score::block_on(async {
            let plan = ConnectionPlan::new(scoring, &scoring.spec())?;
            score::score_files(plan, vec![self.missing_pairs.clone()], Vec::new(), &self.new_scores, &self.new_stats)
                .await
                .map(drop)
        })?;

        let mut merged = Writer::create(&self.scores)?;
        for file in [&self.scores, &self.new_scores] {
            if file.exists() {
                copy_final_scores(file, &mut merged)?;
            }
        }
        fs::rename(&self.new_stats, &self.stats).context("cannot record which model computed the scores")?;
        merged.finish()?;

        for file in [&self.missing_pairs, &self.new_scores] {
            fs::remove_file(file).context("cannot remove the temporary files")?;
        }
        Ok(())
    }
}

/// Returns the fingerprints and the readers of the selected model, without loading its weights.
fn describe_model(scoring: &ScoringArgs) -> Result<(ModelFingerprints, Readers)> {
    if scoring.remote.has_endpoint() {
        let plan = ConnectionPlan::new(scoring, &scoring.spec())?;
        let (client, _) = score::block_on(plan.connect())?;
        let model = client.model().clone();
        let fingerprints = ModelFingerprints { current: model.fingerprint, earlier: model.earlier_fingerprints };
        return Ok((fingerprints, client.readers()));
    }

    Ok((ModelFingerprints::of_files(scoring, &scoring.spec())?, Readers::current()))
}

/// Copies the lines of a score file, except those with temporary failures.
fn copy_final_scores(file: &Path, writer: &mut Writer) -> Result<()> {
    for line in ScoreLines::open(file)? {
        let line = line?;
        if final_scores(&line)?.is_some() {
            writer.write_line(line.row().text())?;
        }
    }
    Ok(())
}

/// Reads a line. Returns `None` for a temporary failure, so that its pair counts as missing.
fn final_scores(line: &ScoreLine) -> Result<Option<FinalScores>, BadRow> {
    let id: String = line.id()?;
    let pair_id = u128::from_str_radix(&id, 16).map_err(|_| line.row().error("id is not a valid pair id"))?;
    if line.has_temporary_failure()? {
        return Ok(None);
    }

    let [chosen, rejected] = line.pair_scores()?;
    Ok(Some(FinalScores { pair_id, scores: chosen.zip(rejected).map(<[f64; 2]>::from) }))
}
