//! The format of fingerprints. Users keep them in keys and stored runs, so every character that is hashed here is
//! frozen, and `tests/stored` has the released values. A new input must add no text for models that do not have it.

use checkpoint::Digest;
use protocol::Fingerprints;

use crate::scoring_head::FormulaChoice;

/// Everything that decides the bits of a variant's scores.
#[derive(Clone)]
pub(super) struct FingerprintInputs<'a> {
    /// The digest of the checkpoint, with a merged adapter.
    pub(super) checkpoint: Digest,
    pub(super) numerics: &'a str,
    /// The rules of the baseline that the digest does not cover.
    pub(super) named_rules: &'a str,
    /// The rules in which the variant differs from the baseline.
    pub(super) changed_rules: String,
    pub(super) formula_choices: &'a [FormulaChoice],
    /// The digest of an adapter beside its base, whose bits differ from those of a merged one.
    pub(super) unmerged_adapter: Option<Digest>,
    pub(super) tool_template: Option<Digest>,
}

/// Returns the fingerprint of a variant's scores.
pub(super) fn variant_fingerprint(inputs: &FingerprintInputs<'_>) -> String {
    fingerprint(inputs, "")
}

/// Returns the fingerprint on which the ranks of a replica agree: that of its unnamed variant with all named adapters.
pub(super) fn replica_fingerprint(unnamed: &FingerprintInputs<'_>, variants: &Fingerprints) -> String {
    let named_adapters: String =
        variants.adapters.iter().map(|(name, fingerprint)| format!(" {name}={fingerprint}")).collect();
    fingerprint(unnamed, &named_adapters)
}

fn fingerprint(inputs: &FingerprintInputs<'_>, named_adapters: &str) -> String {
    let FingerprintInputs { numerics, named_rules, changed_rules, .. } = inputs;
    let adapter = inputs.unmerged_adapter.map(|digest| format!(" beside it: {digest}")).unwrap_or_default();
    let tool_template = describe_tool_template(inputs.tool_template);
    let choices: String = inputs.formula_choices.iter().map(describe_choice).collect();

    let text = format!("{numerics}{named_rules}{adapter}{named_adapters}{tool_template}{changed_rules}{choices}");
    checkpoint::fingerprint(&inputs.checkpoint, &text).to_string()
}

/// Returns the text that stands for a template for tools in a hash; empty if there is none.
pub(super) fn describe_tool_template(digest: Option<Digest>) -> String {
    digest.map(|digest| format!(" tool template={digest}")).unwrap_or_default()
}

/// Returns the text that stands for a choice in a hash.
fn describe_choice(choice: &FormulaChoice) -> String {
    match choice {
        FormulaChoice::Head(id) => format!(" reward_head={id}"),
        FormulaChoice::ScoreLabel(label) => format!(" score_label={label}"),
        FormulaChoice::Backbone(fields) => format!(" config={fields}"),
    }
}
