//! The features of the pairs, cached in the output folder. A run with the same origin reuses or continues them.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use assembly::{ModelSpec, OpenModel};
use conversation::Message;
use fit::{PreferencePair, PreferencePairs};
use job::{ScoreLine, ScoreLines, ScoreStats};
use records::{BadRow, BadRows, Columns, Comparison, Row, Rows};
use reward::Readers;
use serde::{Deserialize, Serialize};

use super::args::Fit as Args;
use crate::args::{LimitArgs, ScoringArgs};
use crate::research::{InputFile, check_has_pairs, identity};
use crate::score::{self, ConnectionPlan};

/// Everything that determines the features.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Origin {
    /// The files of pairs, in order.
    pairs: Vec<InputFile>,
    /// Pairs of a default name and the column that is read in its place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    columns: Vec<(String, String)>,
    /// The digest of the backbone's files.
    backbone: String,
    /// Limits on conversations, devices and number format.
    reading: String,
    /// The digest that older releases have stored for the backbone.
    #[serde(skip)]
    sampled_backbone: String,
}

/// The files with the features of the pairs.
pub(super) struct FeatureCache {
    /// A score file with one line for each row of pairs.
    features: PathBuf,
    /// The stats of the job that computed the features.
    stats: PathBuf,
    /// A JSON array of two: the [`Origin`] of the features, and true if they are complete.
    note: PathBuf,
}

/// Collects pairs with their features.
struct PairCollector {
    pairs: PreferencePairs,
    /// Consecutive numbers of the prompts, by their hash.
    prompt_numbers: HashMap<u64, u64>,
    /// The margin of rows that have none.
    default_margin: f64,
    columns: Columns,
}

// === impl Origin ===

impl Origin {
    pub(super) fn new(args: &Args, limits: &LimitArgs, pair_files: &[PathBuf], backbone: &OpenModel) -> Result<Self> {
        let digests = backbone.backbone_digests()?;
        Ok(Self {
            pairs: InputFile::hash_all(pair_files)?,
            columns: args.columns.names().pairs,
            backbone: digests.full,
            sampled_backbone: digests.sampled,
            reading: identity::fit_reading(limits, &args.scoring.replicas.compute, &backbone.rules()),
        })
    }

    /// Returns the reason why features of a stored origin are not those of this one. The names of files do not count.
    fn difference(&self, stored: &Self) -> Option<String> {
        if InputFile::hashes(stored.pairs.clone()) != InputFile::hashes(self.pairs.clone()) {
            Some("the pairs have changed".to_owned())
        } else if stored.columns != self.columns {
            Some("--column has changed".to_owned())
        } else if !self.has_backbone(&stored.backbone) {
            Some("the backbone's files have changed".to_owned())
        } else if stored.reading != self.reading {
            Some(format!("they were computed with {}", identity::describe_change(&stored.reading, &self.reading)))
        } else {
            None
        }
    }

    fn matches(&self, stored: &Self) -> bool {
        self.difference(stored).is_none()
    }

    fn has_backbone(&self, digest: &str) -> bool {
        digest == self.backbone || digest == self.sampled_backbone
    }

    /// Refuses gateways that serve other files under the backbone's name. Checkpoints often share one, such as `final`.
    fn check_gateways(&self, scoring: &ScoringArgs, model: &ModelSpec) -> Result<()> {
        let digests = score::block_on(async { ConnectionPlan::new(scoring, model)?.served_digests().await })?;
        if digests.is_empty() {
            tracing::warn!(
                "cannot check that the gateway has the weights of --model: that needs an API key with --manages-models; \
                 if it has others, delete --output, because later fits reuse these features"
            );
        }
        for digest in digests {
            ensure!(
                self.has_backbone(&digest),
                "the gateway serves other weights or files as {}: their digest is {digest}, and that of --model is {}; \
                 serve the files of --model, or pass the served ones",
                model.source,
                self.backbone
            );
        }
        Ok(())
    }
}

// === impl FeatureCache ===

impl FeatureCache {
    pub(super) fn new(folder: &Path) -> Self {
        Self {
            features: folder.join("features.jsonl"),
            stats: folder.join("features.stats.json"),
            note: folder.join("features.note.json"),
        }
    }

    /// Returns true if `assay fit` has used the folder before.
    pub(super) fn exists(&self) -> bool {
        self.note.exists()
    }

    /// Returns the hashes of the pairs with which a fit in this folder has begun.
    pub(super) fn pair_hashes(&self) -> Vec<String> {
        let notes = [self.read_note(), Self::new(&self.features.with_file_name("features.new")).read_note()];
        notes.into_iter().flatten().flat_map(|(stored, _)| InputFile::hashes(stored.pairs)).collect()
    }

    /// Returns true if it has features of this origin.
    pub(super) fn is_of(&self, origin: &Origin) -> bool {
        self.read_note().is_some_and(|(stored, _)| origin.matches(&stored))
    }

    /// Calls `load` with the cache in which the features of this origin are computed and read.
    ///
    /// Features of another origin may have taken hours, so they stay until `load` has succeeded with the new ones.
    pub(super) fn load_or_replace<T>(&self, origin: &Origin, load: impl FnOnce(&Self) -> Result<T>) -> Result<T> {
        let has_features = self.features.metadata().is_ok_and(|file| file.len() > 0);
        let difference = self.read_note().and_then(|(stored, _)| origin.difference(&stored));
        let folder = self.features.with_file_name("features.new");
        let (true, Some(difference)) = (has_features, difference) else {
            if folder.exists() {
                tracing::warn!("{} is left from an unfinished fit: remove it, or repeat that fit", folder.display());
            }
            return load(self);
        };
        tracing::warn!("new features will replace the stored ones: {difference}");

        fs::create_dir_all(&folder)?;
        let new = Self::new(&folder);
        // this removes only an empty folder, which would look like an unfinished fit
        let loaded = load(&new).inspect_err(|_| drop(fs::remove_dir(&folder)))?;

        // no interruption may leave the old note, or the old run's header, with the new features
        self.write_note(origin, false)?;
        let _ = fs::remove_file(job::sidecar_path(&self.features));
        for (from, to) in [(&new.features, &self.features), (&new.stats, &self.stats), (&new.note, &self.note)] {
            fs::rename(from, to)?;
        }
        fs::remove_dir_all(folder)?;
        Ok(loaded)
    }

    /// Computes the features, unless this reader has done so. If it is interrupted, the next call continues.
    pub(super) fn compute(
        &self,
        scoring: &ScoringArgs,
        model: &ModelSpec,
        pair_files: &[PathBuf],
        origin: &Origin,
    ) -> Result<()> {
        let own_note = self.read_note().filter(|(stored, _)| origin.matches(stored));
        if matches!(own_note, Some((_, true)))
            && self.features.exists()
            && ScoreStats::read_readers(&self.stats) == Readers::current()
        {
            // from now on the note has the digest of every byte
            return self.write_note(origin, true);
        }

        if scoring.remote.has_endpoint() {
            origin.check_gateways(scoring, model)?;
        }
        if own_note.is_none() {
            // any features are of other pairs or of another backbone
            fs::write(&self.features, "")?;
        }

        self.write_note(origin, false)?;
        score::block_on(async {
            let plan = ConnectionPlan::new(scoring, model)?;
            score::score_files(plan, pair_files.to_vec(), origin.columns.clone(), &self.features, &self.stats)
                .await
                .map(drop)
        })?;
        self.write_note(origin, true)
    }

    /// Reads the pairs that have features, and the errors of the other rows.
    pub(super) fn read_pairs(
        &self,
        pair_files: &[PathBuf],
        origin: &Origin,
        default_margin: f64,
        columns: Columns,
    ) -> Result<(PreferencePairs, BadRows)> {
        let mut lines = ScoreLines::open(&self.features)?;
        let names = columns.names();
        let mut collector = PairCollector {
            pairs: PreferencePairs::default(),
            prompt_numbers: HashMap::new(),
            default_margin,
            columns,
        };
        let mut bad_rows = BadRows::default();
        let mut has_temporary_failure = false;

        // a blank row has a line of its own in the score file
        let files = pair_files.iter().map(|file| Rows::open_with_names(file, &names).map(Rows::with_blank_lines));
        for row in Rows::chain_files(files) {
            let too_short = || format!("{} has fewer lines than there are rows", self.features.display());
            let line = lines.next().with_context(too_short)??;
            if row.is_blank() {
                continue;
            }

            has_temporary_failure |= line.has_temporary_failure()?;
            if let Err(bad_row) = row.parse().and_then(|row| collector.add(&row, &line)) {
                bad_rows.add(bad_row);
            }
        }

        if collector.pairs.is_empty() {
            // the cause may be a setting of the gateway, which the origin does not cover
            fs::remove_file(&self.features)?;
        } else if has_temporary_failure {
            // the next run then tries these rows again
            self.write_note(origin, false)?;
        }
        check_has_pairs(!collector.pairs.is_empty(), &bad_rows)?;
        Ok((collector.pairs, bad_rows))
    }

    /// Returns the fingerprint of the features.
    pub(super) fn fingerprint(&self) -> Result<String> {
        Ok(ScoreStats::read_fingerprint(&self.stats)?)
    }

    fn read_note(&self) -> Option<(Origin, bool)> {
        serde_json::from_slice(&fs::read(&self.note).ok()?).ok()
    }

    fn write_note(&self, origin: &Origin, is_complete: bool) -> Result<()> {
        let json = serde_json::to_string(&(origin, is_complete))?;
        records::Writer::replace(&self.note, &json).context("cannot record the origin of the features")
    }
}

// === impl PairCollector ===

impl PairCollector {
    /// Adds the pair of a row, with the features in its line of the score file.
    fn add(&mut self, row: &Row, line: &ScoreLine) -> Result<(), BadRow> {
        let pair = Comparison::pair_from_row(row, &self.columns)?;
        if let Some(error) = line.first_error()? {
            // the file may have had another name then
            let after_place = error.split_once(&format!(":{}: ", row.place().number));
            return Err(row.error(after_place.map_or(&*error, |(_, problem)| problem)));
        }

        let margin = row.get("margin")?.unwrap_or(self.default_margin);
        let features = line.features()?;
        let ([chosen_features, rejected_features], [chosen, rejected]) = (&features[..], &pair.responses[..]) else {
            return Err(row.error("its number of feature vectors does not match its responses"));
        };
        let lengths = [chosen, rejected].map(|turns| turns.iter().map(Message::bytes).sum());

        let next_number = self.prompt_numbers.len() as u64;
        let prompt = *self.prompt_numbers.entry(pair.prompt_hash()).or_insert(next_number);

        if !self.pairs.push(PreferencePair { features: [chosen_features, rejected_features], lengths, margin, prompt })
        {
            return Err(row.error("its features have a different width than those of other rows"));
        }
        Ok(())
    }
}
