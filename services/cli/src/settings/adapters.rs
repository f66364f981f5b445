//! LoRA adapters that share a base, in settings and in flags.

use std::collections::BTreeMap;
use std::str::FromStr;

use assembly::AdapterSpec;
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
        for entry in text.split(',') {
            let named = entry.split_once('=').filter(|(name, source)| !name.is_empty() && !source.is_empty());
            let (name, source) = named.ok_or_else(|| format!("{entry:?} is not of the form name=folder"))?;
            if adapters.insert(name.to_owned(), source.to_owned()).is_some() {
                return Err(format!("there are two adapters called {name:?}"));
            }
        }
        Ok(Self(adapters))
    }
}

/// Returns the adapters of the settings `adapter` and `adapters`.
pub(crate) fn adapter_specs(merged: Option<&String>, named: Option<&Adapters>) -> Vec<AdapterSpec> {
    let mut specs = Vec::new();
    if let Some(source) = merged {
        specs.push(AdapterSpec { source: source.clone(), mode: AdapterMode::Merged });
    }
    for (name, source) in named.into_iter().flat_map(|adapters| &adapters.0) {
        specs.push(AdapterSpec { source: source.clone(), mode: AdapterMode::Named(name.clone()) });
    }
    specs
}
