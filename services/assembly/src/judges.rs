//! Reads the judges with which a language model is served: built-in ones by their name, and files.
//! The sentences that a judge quotes come from the files of the model, or from the hub.

use std::path::Path;
use std::sync::Arc;

use checkpoint::{Checkpoint, CheckpointSource, HubOptions};
use gateway::ServedReward;
use judge::{BUILT_IN, Judge, JudgeFile, built_in_text};
use prompt::Encoder;
use reward::Reward;

use crate::error::{Error, Result};
use crate::spec::JudgeSpec;
use crate::text::read;

/// The judge of the model's own name if only others are given.
const DEFAULT_JUDGE: &str = "default";

/// A judge with its origin.
struct LoadedJudge {
    spec: JudgeSpec,
    judge: Arc<Judge>,
}

/// The judges of a model. There are none, or one of them is that of the model's own name.
pub(crate) struct Judges(Vec<LoadedJudge>);

/// The places at which a served model may have the sentences that its judge quotes.
pub(crate) struct QuotedModel<'a> {
    pub(crate) config: &'a Path,
    pub(crate) chat_template: Option<&'a Path>,
    pub(crate) source: Option<&'a CheckpointSource>,
}

impl<'a> From<&'a Checkpoint> for QuotedModel<'a> {
    fn from(model: &'a Checkpoint) -> Self {
        Self { config: &model.config, chat_template: model.chat_template.as_deref(), source: Some(&model.source) }
    }
}

// === impl JudgeSpec ===

impl JudgeSpec {
    /// Checks the judge as far as that needs no model.
    ///
    /// # Errors
    /// If there is no such judge, or its file is invalid.
    pub fn check(&self) -> Result<()> {
        Judge::check_file(&self.read_file()?).map_err(|error| self.error(error))
    }

    /// Returns the digest of the judge; None if its file cannot be read here, or quotes the files of a model.
    pub fn digest(&self) -> Option<String> {
        Some(self.read_alone()?.digest().to_owned())
    }

    /// Returns the lowest reward of the judge; None if it has none. Unless its criteria are known, that is the usual 0.
    pub fn lowest_reward(&self) -> Option<f32> {
        match self.read_alone() {
            Some(judge) if judge.has_criteria() => judge.lowest_reward(None),
            _ => Some(0.0),
        }
    }

    fn read_alone(&self) -> Option<Judge> {
        let file = self.read_file().ok().filter(|file| file.missing_quotes().is_none())?;
        Judge::new(&file).ok()
    }

    /// Checks the judge for a model with replicas, which write no text.
    pub(crate) fn check_for_replicas(&self) -> Result<()> {
        self.check()?;
        if self.read_file()?.reasons() {
            return Err(self.error(
                "it reasons, so it needs vLLM or llama.cpp: pass a reward file (--reward) with model, judge and \
                 engine.urls (docs/guide/reasoning.md)",
            ));
        }
        Ok(())
    }

    fn read(&self, model: &QuotedModel<'_>, hub: &HubOptions) -> Result<Judge> {
        let mut file = self.read_file()?;
        quote_local_files(&mut file, model, hub)?;
        self.quote_hub_files(&mut file, model, hub)?;
        Judge::new(&file).map_err(|error| self.error(error))
    }

    /// Reads the judge's file. A built-in one takes precedence over a file of the same name.
    fn read_file(&self) -> Result<JudgeFile> {
        let path = Path::new(&self.source);
        let text = match built_in_text(&self.source) {
            Some(text) => text.to_owned(),
            None if path.exists() => runtime::config::read(path).map_err(|error| self.error(error))?,
            None => {
                let names = BUILT_IN.join(", ");
                return Err(self.error(format!("it is neither a file nor one of the built-in judges: {names}")));
            }
        };

        let mut file = JudgeFile::parse(&text).map_err(|error| self.error(error))?;
        for copy in file.quote_from.clone() {
            fill_quotes(&mut file, &path.with_file_name(copy))?;
        }
        Ok(file)
    }

    /// Fills in the remaining quotes from the hub: from the served model's repository, then from the pinned revision of
    /// the makers' one, and then from its current one. Some mirrors have only that.
    fn quote_hub_files(&self, file: &mut JudgeFile, model: &QuotedModel<'_>, hub: &HubOptions) -> Result<()> {
        let Some(published) = file.missing_quotes().cloned() else { return Ok(()) };
        if let Some(url) = &published.url {
            return Err(self.error(format!(
                "its wording is published at {url}: download that, and pass a judge's file that extends this judge \
                 with quote_from = {:?}",
                published.files
            )));
        }

        let mut repositories = Vec::new();
        if let Some(CheckpointSource::Hub { repo, commit, .. }) = model.source {
            repositories.push((repo, Some(commit.clone())));
        }
        if published.revision.is_some() {
            repositories.push((&published.model, published.revision.clone()));
        }
        repositories.push((&published.model, None));

        let mut failure = None;
        for (repository, revision) in repositories {
            let hub = HubOptions { revision, ..hub.clone() };
            failure = None;
            for name in &published.files {
                match checkpoint::fetch_file(repository, name, &hub) {
                    Ok(path) => fill_quotes(file, &path)?,
                    Err(error) => failure = failure.or(Some(error)),
                }
                if file.missing_quotes().is_none() {
                    return Ok(());
                }
            }
        }

        let reason = match failure {
            Some(error) => format!("the download failed: {error}"),
            None => "the hub's current text has another hash, so set published.revision to an earlier one".to_owned(),
        };
        Err(self.error(format!(
            "its wording is published in {} of https://huggingface.co/{}, and is not in the model's files: put a copy \
             into the model's folder, or pass a judge's file that extends this judge with quote_from = {:?}; {reason}",
            published.files.join(" and "),
            published.model,
            published.files
        )))
    }

    fn error(&self, problem: impl ToString) -> Error {
        Error::Judge { judge: self.source.clone(), problem: problem.to_string() }
    }
}

/// Fills in quotes from the model's folder and from the cache. Their hashes make any copy as good as another.
fn quote_local_files(file: &mut JudgeFile, model: &QuotedModel<'_>, hub: &HubOptions) -> Result<()> {
    let Some(published) = file.missing_quotes() else { return Ok(()) };

    let mut paths = Vec::from_iter(model.chat_template.map(Path::to_owned));
    for name in &published.files {
        paths.push(model.config.with_file_name(name));
        paths.extend(checkpoint::cached_copies(&published.model, name, hub));
    }
    paths.iter().filter(|path| path.is_file()).try_for_each(|path| fill_quotes(file, path))
}

fn fill_quotes(file: &mut JudgeFile, published: &Path) -> Result<()> {
    file.fill_quotes(&String::from_utf8_lossy(&read(published)?));
    Ok(())
}

// === impl Judges ===

impl Judges {
    pub(crate) fn read(specs: &[JudgeSpec], model: &QuotedModel<'_>, hub: &HubOptions) -> Result<Self> {
        let mut specs = specs.to_vec();
        if !specs.is_empty() && specs.iter().all(|spec| spec.name.is_some()) {
            specs.push(JudgeSpec { name: None, source: DEFAULT_JUDGE.to_owned() });
        }

        let load = |spec: JudgeSpec| Ok(LoadedJudge { judge: Arc::new(spec.read(model, hub)?), spec });
        specs.into_iter().map(load).collect::<Result<_>>().map(Self)
    }

    /// Checks that their wording and their labels work with the model's tokenizer.
    pub(crate) fn check(&self, encoder: &Encoder) -> Result<()> {
        self.0.iter().try_for_each(|loaded| loaded.judge.check(encoder).map_err(|error| loaded.spec.error(error)))
    }

    /// Gives each reward its judge.
    pub(crate) fn attach(&self, rewards: Vec<Reward>) -> Vec<ServedReward> {
        let with_judge =
            |reward: Reward| ServedReward { judge: self.named(&reward.name).cloned(), definition: Arc::new(reward) };
        rewards.into_iter().map(with_judge).collect()
    }

    /// Returns the judge of the model's own name.
    pub(crate) fn own(&self) -> Option<&Arc<Judge>> {
        self.0.iter().find(|loaded| loaded.spec.name.is_none()).map(|loaded| &loaded.judge)
    }

    /// Returns the judge of the reward with this name.
    fn named(&self, name: &str) -> Option<&Arc<Judge>> {
        self.0.iter().find(|loaded| loaded.spec.name.as_deref() == Some(name)).map(|loaded| &loaded.judge)
    }
}
