//! LoRA adapters that share a base, in settings and in flags.

use std::collections::BTreeMap;
use std::str::FromStr;

use engine::AdapterSpec;
use model::AdapterMode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The origin of each adapter, by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
#[serde(transparent)]
pub(crate) struct Adapters(pub(crate) BTreeMap<String, String>);

impl FromStr for Adapters {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut adapters = BTreeMap::new();
        for one in text.split(',') {
            let named = one.split_once('=').filter(|(name, origin)| !name.is_empty() && !origin.is_empty());
            let (name, origin) = named.ok_or_else(|| format!("{one:?} is not of the form name=folder"))?;
            if adapters.insert(name.to_owned(), origin.to_owned()).is_some() {
                return Err(format!("there are two adapters called {name:?}"));
            }
        }
        Ok(Self(adapters))
    }
}

/// Returns the adapters of the settings `adapter` and `adapters`.
pub(crate) fn adapter_specs(merged: Option<&String>, named: Option<&Adapters>) -> Vec<AdapterSpec> {
    let merged = merged.map(|source| (source, AdapterMode::Merged));
    let named = named.into_iter().flat_map(|adapters| &adapters.0);
    let named = named.map(|(name, source)| (source, AdapterMode::Named(name.clone())));
    merged.into_iter().chain(named).map(|(source, mode)| AdapterSpec { source: source.clone(), mode }).collect()
}
