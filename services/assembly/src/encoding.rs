//! Decides if gateways can use new weights. They go on with the tokenizer, the template and the limits of the model that
//! they were started with, so everything that they use of its files must be the same.

use std::sync::OnceLock;

use checkpoint::Digest;
use prompt::{Sources, TokenRules};
use proto::shard::v1::{EncodingProperty, ServedEncoding};
use serde_json::json;

use crate::error::{Error, Result};
use crate::open::OpenModel;

/// The way in which gateways use a model. It outlives the model's files.
pub(crate) struct ModelEncoding {
    /// The digests, and the properties that config.json decides.
    known: ServedEncoding,
    /// The files for the properties of the tokenizer, which take time to compute. None if `known` has these too.
    sources: Option<Sources>,
    complete: OnceLock<Result<ServedEncoding, String>>,
}

/// The property with which gateways normalize scores. Only models that have it list it. Replicas tell its value.
const NORMALIZATION: &str = "mean and std";
/// The property that gateways learn from replicas, and not from their files.
const OUTPUTS: &str = "outputs";
/// The property that an adapter with its own embedding changes if it is merged.
const VOCABULARY: &str = "vocab_size";
/// Number of digits of a property's digest. The record of a model has little room.
const PROPERTY_DIGITS: usize = 16;

// === impl ModelEncoding ===

impl ModelEncoding {
    /// Reads the files of a model.
    pub(crate) fn read(model: &OpenModel) -> Result<Self> {
        let variant = model.default_variant();
        let config = &variant.config;
        let mut values = vec![
            ("model_type", config.backbone.name().to_owned()),
            (VOCABULARY, config.vocab.to_string()),
            ("max_position_embeddings", config.max_positions.to_string()),
            (OUTPUTS, json!([config.outputs(), config.output_names()]).to_string()),
            ("architectures", model.pools_tokens().to_string()),
        ];
        values.extend(variant.normalization().map(|normalization| (NORMALIZATION, normalization.to_string())));

        let rules = variant.rules.describe_differences(&TokenRules::default());
        let known = ServedEncoding {
            settings: String::new(),
            text_digest: model.text_digest()?,
            tool_template_digest: model.tool_template_digest(),
            rules_digest: model.base.text_digest()?.with_text(&rules).to_string(),
            properties: hash_values(values),
        };
        Ok(Self { known, sources: Some(variant.sources()?), complete: OnceLock::new() })
    }

    /// Takes the encoding that a replica has recorded.
    pub(crate) fn recorded(known: ServedEncoding) -> Self {
        Self { known, sources: None, complete: OnceLock::new() }
    }

    /// Returns the digest that gateways send in their hello.
    pub(crate) fn text_digest(&self) -> &str {
        &self.known.text_digest
    }

    /// Returns the digest of the template for tools, if that is a file of its own.
    pub(crate) fn tool_template(&self) -> Option<Digest> {
        Digest::parse(&self.known.tool_template_digest)
    }

    /// Returns true if the vocabulary has this number of tokens.
    pub(crate) fn has_vocabulary(&self, tokens: usize) -> bool {
        hash_values(vec![(VOCABULARY, tokens.to_string())]).iter().all(|size| self.known.properties.contains(size))
    }

    /// Returns all properties. The first call builds the tokenizer.
    pub(crate) fn complete(&self) -> Result<&ServedEncoding> {
        let compute = || {
            let Some(sources) = &self.sources else { return Ok(self.known.clone()) };
            let values = prompt::encoding_properties(sources).map_err(|error| error.to_string())?;
            let properties = [hash_values(values), self.known.properties.clone()].concat();
            Ok(ServedEncoding { properties, ..self.known.clone() })
        };
        self.complete.get_or_init(compute).as_ref().map_err(|problem| Error::Settings(problem.clone()))
    }

    /// Checks that a gateway does with these files exactly what it did with those of a recorded encoding.
    pub(crate) fn check_substitute_for(&self, lost: &ServedEncoding) -> Result<()> {
        let own = self.complete()?;
        let mut differences = [differing_names(lost, own), differing_names(own, lost)].concat();
        let both_normalize = has_normalization(own) && has_normalization(lost);
        differences.retain(|name| *name != OUTPUTS && !(*name == NORMALIZATION && both_normalize));
        differences.sort_unstable();
        differences.dedup();
        if differences.is_empty() && own.tool_template_digest != lost.tool_template_digest {
            differences.push("additional_chat_templates/tool_use.jinja");
        }

        if differences.is_empty() {
            return Ok(());
        }
        Err(Error::Settings(format!("it is read by other rules ({})", differences.join(", "))))
    }

    /// Checks that gateways with this encoding can use a version. Returns true if they must take its normalization
    /// from its replicas.
    pub(crate) fn check_version(&self, version: &Self) -> Result<bool> {
        let mut differences = if version.known.rules_digest == self.known.rules_digest {
            // The files are the same, except those of an adapter. The last release serves one without a normalization.
            let mut names = differing_names(&self.known, &version.known);
            names.retain(|name| *name == VOCABULARY || (*name == NORMALIZATION && has_normalization(&version.known)));
            names
        } else {
            differing_names(self.complete()?, version.complete()?)
        };
        let has_other_normalization = differences.contains(&NORMALIZATION);
        differences.retain(|name| *name != NORMALIZATION);
        if differences.is_empty() {
            return Ok(has_other_normalization);
        }

        Err(Error::Settings(format!(
            "it is read by other rules than the served model ({}), so gateways cannot use it: serve it under another \
             name, or start gateways and shards with a checkpoint of the same trainer",
            differences.join(", ")
        )))
    }
}

fn has_normalization(encoding: &ServedEncoding) -> bool {
    encoding.properties.iter().any(|property| property.name == NORMALIZATION)
}

fn hash_values(values: Vec<(&str, String)>) -> Vec<EncodingProperty> {
    let digest = |value: &str| Digest::default().with_text(value).to_string()[..PROPERTY_DIGITS].to_owned();
    values.iter().map(|(name, value)| EncodingProperty { name: (*name).to_owned(), digest: digest(value) }).collect()
}

/// Returns the names of the served properties that a version does not have with the same value.
fn differing_names<'a>(served: &'a ServedEncoding, version: &ServedEncoding) -> Vec<&'a str> {
    let differing = served.properties.iter().filter(|property| !version.properties.contains(property));
    differing.map(|property| property.name.as_str()).collect()
}
