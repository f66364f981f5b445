//! The files with the weights of a model and of its LoRA adapters.

use std::path::{Path, PathBuf};

use architecture::Head;
use ops::Arithmetic;

/// The weights of a model.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct WeightFiles {
    /// The safetensors files of the base.
    pub base: Vec<PathBuf>,
    /// The adapters. At most one is merged or the default, and that one comes first.
    pub adapters: Vec<AdapterFiles>,
}

/// The files of a LoRA adapter.
#[derive(Debug, Clone, PartialEq)]
pub struct AdapterFiles {
    /// The way in which it is computed.
    pub mode: AdapterMode,
    /// `adapter_config.json`.
    pub config: PathBuf,
    /// The file with the LoRA matrices, followed by that of a value head if there is one.
    pub weights: Vec<PathBuf>,
    /// The head of the model with this adapter. None: the config of the model or the tensors decide.
    pub head: Option<&'static Head>,
}

/// The way in which an adapter is computed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdapterMode {
    /// Added to the weights while they are read, so the model is as fast as its base.
    Merged,
    /// Computed beside the base, for all conversations that name no other adapter. The base's weights can be shared.
    Default,
    /// Computed beside the base, for the conversations that name it.
    Named(String),
}

// === impl WeightFiles ===

impl From<Vec<PathBuf>> for WeightFiles {
    fn from(base: Vec<PathBuf>) -> Self {
        Self { base, adapters: Vec::new() }
    }
}

impl WeightFiles {
    /// Adds the adapter that PEFT has saved in a folder.
    #[must_use]
    pub fn with_adapter(mut self, folder: &Path, mode: AdapterMode) -> Self {
        let config = folder.join("adapter_config.json");
        let weights = vec![folder.join("adapter_model.safetensors")];
        self.adapters.push(AdapterFiles { mode, config, weights, head: None });
        self
    }

    /// Returns the adapter that is merged into the weights.
    pub fn merged(&self) -> Option<&AdapterFiles> {
        self.adapters.iter().find(|adapter| adapter.mode == AdapterMode::Merged)
    }

    /// Iterates over the adapters that are computed beside the base.
    pub fn unmerged(&self) -> impl Iterator<Item = &AdapterFiles> {
        self.adapters.iter().filter(|adapter| adapter.mode != AdapterMode::Merged)
    }

    /// Iterates over the adapters that keep their own matrices in an arithmetic. Some cannot merge any.
    pub fn beside_base(&self, arithmetic: Arithmetic) -> impl Iterator<Item = &AdapterFiles> {
        self.adapters.iter().filter(move |adapter| adapter.mode != AdapterMode::Merged || !arithmetic.merges_adapters())
    }

    /// Returns true if an adapter beside the base computes the conversations that name none.
    pub(crate) fn has_default(&self) -> bool {
        self.adapters.iter().any(|adapter| adapter.mode == AdapterMode::Default)
    }
}
