//! Loads the golden adapters, and compares their scores beside their base.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use model::{ADAPTER_ID_BASE, AdapterMode, Compute, Config, WeightFiles};
use serde_json::{Value, json};
use tempfile::TempDir;
use tests::repo_root;

use crate::support::assay::token_ids;
use crate::support::replica::{self, LocalReplica};

pub(crate) fn adapter(name: &str) -> PathBuf {
    repo_root().join("tests/golden/adapters").join(name)
}

pub(crate) fn rows(name: &str) -> Vec<Value> {
    serde_json::from_slice(&fs::read(adapter(name).join("expected.json")).unwrap()).unwrap()
}

pub(crate) fn open(folder: &Path) -> assembly::OpenModel {
    let spec = assembly::ModelSpec { source: folder.display().to_string(), ..assembly::ModelSpec::default() };
    assembly::open(&spec, &checkpoint::HubOptions::default(), assembly::Purpose::Compute).unwrap()
}

/// Opens a model as with `--reward-head`.
pub(crate) fn open_with_head(folder: &Path, head: &str) -> assembly::OpenModel {
    let mut spec = assembly::ModelSpec { source: folder.display().to_string(), ..assembly::ModelSpec::default() };
    spec.readout.head = Some(head.to_owned());
    assembly::open(&spec, &checkpoint::HubOptions::default(), assembly::Purpose::Compute).unwrap()
}

/// Copies an adapter to `folder` with another strength, and returns that folder.
pub(crate) fn with_alpha(name: &str, alpha: f64, folder: &Path) -> PathBuf {
    fs::create_dir_all(folder).unwrap();
    let weights = folder.join("adapter_model.safetensors");
    fs::copy(adapter(name).join("adapter_model.safetensors"), &weights).unwrap();

    let mut config: Value =
        serde_json::from_slice(&fs::read(adapter(name).join("adapter_config.json")).unwrap()).unwrap();
    config["lora_alpha"] = json!(alpha);
    let base = adapter(name).join(config["base_model_name_or_path"].as_str().unwrap());
    config["base_model_name_or_path"] = json!(base);
    fs::write(folder.join("adapter_config.json"), config.to_string()).unwrap();
    folder.to_owned()
}

/// Returns a sequence that is computed with an adapter. Adapter 0 is the base.
pub(crate) fn with_adapter_id(adapter: u32, sequence: &Arc<[u32]>) -> Arc<[u32]> {
    if adapter == 0 {
        Arc::clone(sequence)
    } else {
        [ADAPTER_ID_BASE + adapter].iter().chain(&**sequence).copied().collect()
    }
}

/// A base, an adapter for it, and the same adapter with another strength.
pub(crate) struct Adapted {
    pub(crate) config: Config,
    pub(crate) base: WeightFiles,
    /// The folders of the adapters.
    pub(crate) adapters: [PathBuf; 2],
    pub(crate) _folder: TempDir,
}

impl Adapted {
    pub(crate) fn new(name: &str) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let model = open(&adapter(name));
        let adapters = [adapter(name), with_alpha(name, 11.0, &folder.path().join("stronger"))];
        Self { base: model.weights().base.into(), config: model.main.config, adapters, _folder: folder }
    }

    /// Loads the base with one of the adapters merged, or with none.
    pub(crate) fn merged(&self, adapter: Option<&PathBuf>, computes: &[Compute]) -> LocalReplica {
        let weights =
            adapter.into_iter().fold(self.base.clone(), |base, folder| base.with_adapter(folder, AdapterMode::Merged));
        replica::load_from(self.config.clone(), weights, computes.len(), computes.to_vec())
    }

    /// Loads the base with both adapters beside it.
    pub(crate) fn unmerged(&self, computes: &[Compute]) -> LocalReplica {
        let add = |base: WeightFiles, folder: &PathBuf| {
            base.with_adapter(folder, AdapterMode::Named(folder.display().to_string()))
        };
        let weights = self.adapters.iter().fold(self.base.clone(), add);
        replica::load_from(self.config.clone(), weights, computes.len(), computes.to_vec())
    }
}

/// Computes the first `count` conversations in one step, each with the base and with two adapters beside it. Checks that
/// each score has the same bits alone. Returns the largest difference from the scores of merged adapters, relative to
/// the score if it is above one.
pub(crate) fn compare_mixed(name: &str, count: usize, computes: &[Compute]) -> f32 {
    let adapted = Adapted::new(name);
    let sequences: Vec<Arc<[u32]>> = rows(name).iter().take(count).map(|row| token_ids(row).into()).collect();
    let [original, stronger] = &adapted.adapters;
    let alone = [None, Some(original), Some(stronger)].map(|adapter| adapted.merged(adapter, computes));
    let alone = alone.map(|replica| replica::scores(&replica, &sequences));
    assert!(alone[1] != alone[2], "{name}: the strength changes nothing");

    let unmerged = adapted.unmerged(computes);
    let mixed: Vec<_> = sequences.iter().flat_map(|ids| (0..3).map(|adapter| with_adapter_id(adapter, ids))).collect();

    let mut largest = 0.0f32;
    let found = replica::scores(&unmerged, &mixed);
    for (number, found) in found.iter().enumerate() {
        let adapter = number % 3;
        let expected = alone[number % 3][number / 3];
        if adapter == 0 {
            assert_eq!(*found, expected, "{name}: the scores of the base have changed");
        }
        largest = largest.max((found - expected).abs() / expected.abs().max(1.0));
        let single = replica::scores(&unmerged, &mixed[number..=number]);
        assert_eq!(single, [*found], "{name}, {computes:?}: other bits than in a mixed step");
    }
    largest
}
