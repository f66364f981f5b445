//! The formulas of earlier releases, whose fingerprints still hold in pinned keys and stored runs. Each returns `None`
//! if its release gave these scores no fingerprint of their own. Like the present format, they are frozen.

use checkpoint::Digest;

use super::format::{FingerprintInputs, variant_fingerprint};

/// Returns the fingerprint under the second CPU kernels, with their `numerics`. `files` is one digest over the base and
/// the adapter.
pub(super) fn with_second_kernels(inputs: &FingerprintInputs<'_>, files: &Digest, numerics: &str) -> Option<String> {
    if !inputs.changed_rules.is_empty() || !inputs.formula_choices.is_empty() {
        return None;
    }

    let adapter = if inputs.unmerged_adapter.is_some() { " adapter beside its base" } else { "" };
    Some(checkpoint::fingerprint(files, &format!("{numerics}{adapter}{}", inputs.named_rules)).to_string())
}

/// Returns the fingerprint of an encoder model under its first kernels, with their `numerics` on this machine.
pub(super) fn with_first_encoder_kernels(inputs: &FingerprintInputs<'_>, numerics: Option<&str>) -> Option<String> {
    Some(variant_fingerprint(&FingerprintInputs { numerics: numerics?, ..inputs.clone() }))
}

/// Returns the fingerprint in the releases that refused tools, and so did not read their template.
pub(super) fn before_tools(inputs: &FingerprintInputs<'_>) -> Option<String> {
    let without_template = FingerprintInputs { tool_template: None, ..inputs.clone() };
    if inputs.tool_template.is_some() { Some(variant_fingerprint(&without_template)) } else { None }
}
