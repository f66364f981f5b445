//! The identity of a reward: everything that can change its scores, and one digest of that.
//!
//! The inputs stay beside the digest, so that a comparison can name what differs. Their names are a file format.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::options::RewardOptions;
use crate::parts::{Combination, ScoreSource};

/// Everything that can change the scores of a reward. Its name and its paths are no part of it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize, JsonSchema)]
pub struct RewardIdentity {
    /// The digest of the inputs.
    digest: String,
    /// The fingerprint of the weights, the digest of the judge, the version of the reader, and all options.
    inputs: BTreeMap<String, String>,
}

/// An input in which two identities differ.
#[derive(Debug, PartialEq, Eq)]
pub struct Difference<'a> {
    /// The name of the input.
    pub name: &'a str,
    /// Its value in the first identity.
    pub own: &'a str,
    /// Its value in the second.
    pub other: &'a str,
}

/// The weights with their numerics, adapter, tokenizer and template.
const FINGERPRINT: &str = "fingerprint";
const JUDGE: &str = "judge";
const NORMALIZATION: &str = "normalization";
const READER: &str = "reader";
/// The dialects whose texts a gateway renders again.
const OWN_TEMPLATE: &str = "own_template";

const DIGEST_BYTES: usize = 8;

// === impl RewardIdentity ===

impl RewardIdentity {
    /// Creates the identity of a reward whose weights are not known yet. `options` must include their defaults.
    pub fn new(options: &RewardOptions, judge: Option<&str>, normalization: Option<String>) -> Self {
        Self::from(options.entries())
            .with(READER, &conversation::READER_VERSION.to_string())
            .with(JUDGE, judge.unwrap_or_default())
            .with(NORMALIZATION, &normalization.unwrap_or_default())
    }

    /// Sets the fingerprint of the weights; empty for any.
    #[must_use]
    pub fn with_weights(self, fingerprint: &str) -> Self {
        self.with(FINGERPRINT, fingerprint)
    }

    /// Adds the formula of a reward with several parts.
    #[must_use]
    pub fn with_formula(mut self, combination: &Combination) -> Self {
        self.inputs.extend(combination.entries());
        self.inputs.into()
    }

    /// Adds the inputs in which the model of a part differs from the reward, apart from its weights.
    #[must_use]
    pub fn with_part(mut self, part: &str, model: &Self) -> Self {
        for (name, value) in &model.inputs {
            if ![FINGERPRINT, NORMALIZATION].contains(&name.as_str()) && self.get(name) != value {
                self.inputs.insert(format!("parts.{part}.{name}"), value.clone());
            }
        }
        self.inputs.into()
    }

    /// Sets the fingerprint of each part that is a model.
    #[must_use]
    pub fn with_part_weights(self, fingerprints: &[(&str, String)]) -> Self {
        let entries: Vec<_> = fingerprints.iter().map(|(part, fingerprint)| format!("{part}={fingerprint}")).collect();
        self.with_weights(&entries.join(","))
    }

    /// Returns the fingerprint of a part.
    pub fn part_weights(&self, part: &str) -> Option<&str> {
        self.get(FINGERPRINT).split(',').find_map(|entry| entry.strip_prefix(part)?.strip_prefix('='))
    }

    /// Returns the text of a part's [`ScoreSource`].
    pub fn part_source(&self, part: &str) -> Option<&str> {
        ScoreSource::text_in(self.get(&format!("parts.{part}")))
    }

    /// Sets the dialects whose texts the gateway renders again.
    #[must_use]
    pub fn with_own_template(self, dialects: &[String]) -> Self {
        let sorted: BTreeSet<_> = dialects.iter().map(String::as_str).collect();
        self.with(OWN_TEMPLATE, &Vec::from_iter(sorted).join(","))
    }

    /// Returns the identity of the scores of a gRPC client that has these options, defaults included.
    #[must_use]
    pub fn for_client(mut self, options: &RewardOptions) -> Self {
        self.inputs.extend(options.entries());
        self.with_own_template(&[])
    }

    fn with(mut self, name: &str, value: &str) -> Self {
        if value.is_empty() {
            self.inputs.remove(name);
        } else {
            self.inputs.insert(name.to_owned(), value.to_owned());
        }
        self.inputs.into()
    }

    /// Returns the digest of the inputs.
    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// Returns the inputs by name.
    pub fn inputs(&self) -> &BTreeMap<String, String> {
        &self.inputs
    }

    /// Returns the inputs that have another value in `other`.
    pub fn differences<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = Difference<'a>> {
        let names: BTreeSet<_> = self.inputs.keys().chain(other.inputs.keys()).collect();
        let all = names.into_iter().map(|name| Difference { name, own: self.get(name), other: other.get(name) });
        all.filter(|input| input.own != input.other)
    }

    /// Returns the first difference from a stored identity that an upgrade does not explain. `has_same_weights` tells if
    /// a stored fingerprint is an earlier release's name for these weights.
    pub fn change_since<'a>(
        &'a self,
        stored: &'a Self,
        has_same_weights: impl Fn(&str) -> bool,
    ) -> Option<Difference<'a>> {
        self.differences(stored).find(|input| match input.name {
            READER => false,
            FINGERPRINT => !has_same_weights(input.other),
            _ => true,
        })
    }

    fn get(&self, name: &str) -> &str {
        self.inputs.get(name).map_or("unset", String::as_str)
    }
}

impl From<BTreeMap<String, String>> for RewardIdentity {
    fn from(inputs: BTreeMap<String, String>) -> Self {
        let hash = Sha256::digest(json!(inputs).to_string());
        Self { digest: hash[..DIGEST_BYTES].iter().map(|byte| format!("{byte:02x}")).collect(), inputs }
    }
}

// === impl Difference ===

impl Difference<'_> {
    /// Returns true if the input belongs to one part of the reward.
    pub fn is_of_part(&self) -> bool {
        self.name.starts_with("parts.")
    }
}

impl fmt::Display for Difference<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.name {
            FINGERPRINT => "the fingerprint (weights, adapter, template and numerics)",
            JUDGE => "the digest of the judge",
            READER => "the version of the reader",
            option => option,
        };
        write!(f, "{name} is {} instead of {}", self.own, self.other)
    }
}
