//! Opens checkpoints and the reference scores of golden ones.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use model::{Config, Output};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tests::GOLDEN;

use crate::args::Args;

/// The config and the weight files of a model in a folder.
pub(crate) struct Checkpoint {
    pub(crate) config: Config,
    pub(crate) files: Vec<PathBuf>,
    folder: PathBuf,
}

/// A conversation with Hugging Face's scores.
#[derive(Deserialize)]
pub(crate) struct GoldenRow {
    pub(crate) input_ids: Vec<u32>,
    /// The score in float64.
    pub(crate) score: f64,
    /// The score in bf16, on a CPU.
    pub(crate) score_bf16: f64,
}

// === impl Checkpoint ===

impl Checkpoint {
    pub(crate) fn open(folder: &Path) -> Result<Self> {
        Self::open_for(Output::Score, folder)
    }

    pub(crate) fn open_for(output: Output, folder: &Path) -> Result<Self> {
        let config = config_for(output, &folder.join("config.json"))?;
        let entries = folder.read_dir().with_context(|| folder.display().to_string())?;
        let mut files = entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
        files.retain(|path| path.extension().is_some_and(|extension| extension == "safetensors"));
        files.sort();
        Ok(Self { config, files, folder: folder.to_path_buf() })
    }

    /// Returns the first `count` conversations, or all if there are fewer.
    pub(crate) fn rows(&self, count: usize) -> Result<Vec<GoldenRow>> {
        self.rows_as(count)
    }

    /// Returns rows like [`Self::rows`], with other fields.
    pub(crate) fn rows_as<Row: DeserializeOwned>(&self, count: usize) -> Result<Vec<Row>> {
        let file = self.folder.join("expected.json");
        let mut rows: Vec<Row> = serde_json::from_str(&read(&file)?).with_context(|| file.display().to_string())?;
        rows.truncate(count);
        Ok(rows)
    }

    /// Returns the size of all weight files.
    pub(crate) fn bytes(&self) -> Result<u64> {
        self.files.iter().map(|file| Ok(file.metadata()?.len())).sum()
    }
}

/// Returns the golden checkpoints of `--checkpoints`, or all, by name.
pub(crate) fn golden(args: &Args) -> Result<Vec<(&str, Checkpoint)>> {
    let folder = args.path("golden")?;
    let names = args.text("checkpoints").map_or_else(|_| GOLDEN.to_vec(), |names| names.split(',').collect());
    names.into_iter().map(|name| Ok((name, Checkpoint::open(&folder.join(name))?))).collect()
}

pub(crate) fn config(file: &Path) -> Result<Config> {
    config_for(Output::Score, file)
}

pub(crate) fn config_for(output: Output, file: &Path) -> Result<Config> {
    Ok(Config::parse_for(output, file, &read(file)?)?)
}

pub(crate) fn read(file: &Path) -> Result<String> {
    std::fs::read_to_string(file).with_context(|| file.display().to_string())
}
