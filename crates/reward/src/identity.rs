//! The identity of a reward: everything that can change its scores, and a digest of what the user has chosen.
//!
//! The inputs stay beside the digest, so that a comparison can name what differs. Their names are a file format.
//!
//! API keys are pinned to digests, so no release may change one. The reader's version is therefore an input that the
//! digest does not follow, and a new option is an input only if it differs from its default.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use proto::v1;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::migration;
use crate::options::RewardOptions;
use crate::parts::{Combination, ScoreSource};
use crate::resolved::{PartModel, ResolvedPart};

/// Everything that can change the scores of a reward. Its name and its paths are no part of it.
#[derive(Debug, Clone, PartialEq, Deserialize, Serialize, JsonSchema)]
pub struct RewardIdentity {
    /// The digest of the inputs. A new version of the reader does not change it.
    digest: String,
    /// The fingerprint of the weights, the digest of the judge, the version of the reader, and all options.
    inputs: BTreeMap<String, String>,
    /// The parts that these inputs describe, if the reward has any.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    parts: Vec<ResolvedPart>,
}

/// The digest of a reward, as a user has written it.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String")]
pub struct RewardDigest(String);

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
const ROW_RUBRIC: &str = "row_rubric";
const PART_PREFIX: &str = "parts.";
const READER: &str = "reader";
/// The dialects whose texts a gateway renders again.
const OWN_TEMPLATE: &str = "own_template";

const DIGEST_BYTES: usize = 8;
/// The reader of 0.7.0. Digests hash this number in place of any later version.
const LAST_HASHED_READER: u32 = 4;
/// The options whose defaults the digests of 0.7.0 hash. This list must never change.
const HASHED_DEFAULTS: [&str; 9] = [
    "guesses", "missing", "normalize", "policy_format", "reasoning", "strict_special_tokens", "system_message",
    "truncation", "unread",
];

// === impl RewardIdentity ===

impl RewardIdentity {
    /// Creates the identity of a reward whose weights are not known yet. `options` must include their defaults.
    pub fn new(options: &RewardOptions, judge: Option<&str>, normalization: Option<String>) -> Self {
        Self::from(BTreeMap::new())
            .with_options(options)
            .with(READER, &conversation::READER_VERSION.to_string())
            .with(JUDGE, judge.unwrap_or_default())
            .with_normalization(&normalization.unwrap_or_default())
    }

    /// Returns the identity of a served reward; None if its gateway has not seen a replica yet.
    pub fn from_model(model: &v1::Model) -> Option<Self> {
        let parts = model.reward_parts.iter().cloned().filter_map(ResolvedPart::from_wire).collect();
        (!model.reward_inputs.is_empty()).then(|| Self { parts, ..model.reward_inputs.clone().into() })
    }

    /// Sets the fingerprint of the weights; empty for any.
    #[must_use]
    pub fn with_weights(mut self, fingerprint: &str) -> Self {
        self.part_models().for_each(|model| model.fingerprint = None);
        self.with(FINGERPRINT, fingerprint)
    }

    /// Sets the mean and the standard deviation of the scores.
    #[must_use]
    pub fn with_normalization(self, normalization: &str) -> Self {
        self.with(NORMALIZATION, normalization)
    }

    /// Adds the formula of a reward with several parts.
    #[must_use]
    pub fn with_formula(mut self, combination: &Combination) -> Self {
        self.inputs.extend(combination.entries());
        self.with_new_digest()
    }

    /// Adds the parts. `models` has the model of each part that needs one, with its identity.
    #[must_use]
    pub fn with_parts<'a>(
        mut self,
        combination: &Combination,
        mut models: impl Iterator<Item = (PartModel, &'a Self)>,
    ) -> Self {
        for part in &combination.parts {
            let (model, identity) =
                if part.source == ScoreSource::Model { models.next().unzip() } else { (None, None) };
            // the digest has only the inputs in which a model differs from the reward
            for (name, value) in identity.into_iter().flat_map(Self::inputs) {
                if ![FINGERPRINT, NORMALIZATION].contains(&name.as_str()) && self.get(name) != value {
                    self.inputs.insert(part_input(&part.name, name), value.clone());
                }
            }
            self.parts.push(ResolvedPart { part: part.clone(), model });
        }
        self.with_new_digest()
    }

    /// Sets the fingerprint of each part that is a model.
    #[must_use]
    pub fn with_part_weights(mut self, fingerprints: &[(&str, String)]) -> Self {
        let entries: Vec<_> = fingerprints.iter().map(|(part, fingerprint)| format!("{part}={fingerprint}")).collect();
        for (model, (_, fingerprint)) in self.part_models().zip(fingerprints) {
            model.fingerprint = Some(fingerprint.clone());
        }
        self.with(FINGERPRINT, &entries.join(","))
    }

    /// Returns the parts; none if one model gives the score.
    pub fn parts(&self) -> Vec<ResolvedPart> {
        if !self.parts.is_empty() {
            return self.parts.clone();
        }
        self.inputs
            .iter()
            .filter_map(|(name, value)| migration::read_part(name, value, self.get(FINGERPRINT)))
            .collect()
    }

    /// Returns the value of an input for the model of a part.
    pub fn of_part(&self, part: &str, name: &str) -> &str {
        self.inputs.get(&part_input(part, name)).map_or_else(|| self.get(name), String::as_str)
    }

    /// Marks a judge that keeps its own criteria in a row with a rubric.
    #[must_use]
    pub fn ignoring_row_rubrics(self) -> Self {
        self.with(ROW_RUBRIC, "ignored")
    }

    /// Sets the dialects whose texts the gateway renders again.
    #[must_use]
    pub fn with_own_template(self, dialects: &[String]) -> Self {
        let sorted: BTreeSet<_> = dialects.iter().map(String::as_str).collect();
        self.with(OWN_TEMPLATE, &Vec::from_iter(sorted).join(","))
    }

    /// Returns the identity of the scores of a gRPC client that has these options, defaults included.
    #[must_use]
    pub fn for_client(self, options: &RewardOptions) -> Self {
        self.with_options(options).with_own_template(&[])
    }

    /// Returns the identity of the scores of a call that sets these options.
    #[must_use]
    pub fn with_options(self, options: &RewardOptions) -> Self {
        self.with_entries(options.entries(), &RewardOptions::default().or_built_in().entries())
    }

    /// Sets options by name. One that is newer than [`HASHED_DEFAULTS`] is left out while it has its default.
    pub(crate) fn with_entries(
        mut self,
        entries: BTreeMap<String, String>,
        defaults: &BTreeMap<String, String>,
    ) -> Self {
        for (name, value) in entries {
            if defaults.get(&name) == Some(&value) && !HASHED_DEFAULTS.contains(&name.as_str()) {
                self.inputs.remove(&name);
            } else {
                self.inputs.insert(name, value);
            }
        }
        self.with_new_digest()
    }

    fn with(mut self, name: &str, value: &str) -> Self {
        if value.is_empty() {
            self.inputs.remove(name);
        } else {
            self.inputs.insert(name.to_owned(), value.to_owned());
        }
        self.with_new_digest()
    }

    fn with_new_digest(self) -> Self {
        Self { parts: self.parts, ..self.inputs.into() }
    }

    fn part_models(&mut self) -> impl Iterator<Item = &mut PartModel> {
        self.parts.iter_mut().flat_map(|part| &mut part.model)
    }

    /// Returns the digest of the inputs.
    pub fn digest(&self) -> &str {
        &self.digest
    }

    /// Returns the version of the reader in the program that serves the reward.
    pub fn reader(&self) -> Option<u32> {
        reader_in(&self.inputs)
    }

    /// Returns the inputs by name.
    pub fn inputs(&self) -> &BTreeMap<String, String> {
        &self.inputs
    }

    /// Returns the inputs that belong to no part.
    pub fn inputs_of_whole(&self) -> BTreeMap<String, String> {
        self.inputs.clone().into_iter().filter(|(name, _)| !name.starts_with(PART_PREFIX)).collect()
    }

    /// Returns the inputs in which the model of a part differs from the reward.
    pub fn inputs_of_part(&self, part: &str) -> impl Iterator<Item = (&str, &String)> {
        let prefix = part_input(part, "");
        self.inputs.iter().filter_map(move |(name, value)| Some((name.strip_prefix(&prefix)?, value)))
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
        let mut hashed = json!(inputs);
        if let Some(reader) = reader_in(&inputs) {
            hashed[READER] = reader.min(LAST_HASHED_READER).to_string().into();
        }

        let hash = Sha256::digest(hashed.to_string());
        Self {
            digest: hash[..DIGEST_BYTES].iter().map(|byte| format!("{byte:02x}")).collect(),
            inputs,
            parts: Vec::new(),
        }
    }
}

fn reader_in(inputs: &BTreeMap<String, String>) -> Option<u32> {
    inputs.get(READER)?.parse().ok()
}

fn part_input(part: &str, name: &str) -> String {
    format!("{PART_PREFIX}{part}.{name}")
}

// === impl RewardDigest ===

impl RewardDigest {
    /// Returns its digits.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for RewardDigest {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let digits = 2 * DIGEST_BYTES;
        if text.len() == digits && text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok(Self(text.to_ascii_lowercase()));
        }
        Err(format!("expected the {digits} hexadecimal digits that `assay status` shows under DIGEST"))
    }
}

// === impl Difference ===

impl Difference<'_> {
    /// Returns true if the input belongs to one part of the reward.
    pub fn is_of_part(&self) -> bool {
        self.name.starts_with(PART_PREFIX)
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
