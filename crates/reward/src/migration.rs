//! Reads the parts from the identities in files of release 0.6.0, which have them only as formulas.

use crate::parts::{LengthPenalty, RewardPart, ScoreSource};
use crate::resolved::{PartModel, ResolvedPart};

/// Reads an input such as `parts.a` = `2 * (column(right) - 0) / 1`; None for any other. `fingerprints` is `a=12ab,...`.
pub(crate) fn read_part(input: &str, formula: &str, fingerprints: &str) -> Option<ResolvedPart> {
    let name = input.strip_prefix("parts.")?;
    let (weight, rest) = formula.split_once(" * (")?;
    let (rest, scale) = rest.rsplit_once(") / ")?;
    let (source, offset) = rest.rsplit_once(" - ")?;
    let part = RewardPart {
        name: name.to_owned(),
        source: read_source(source)?,
        weight: weight.parse().ok()?,
        offset: offset.parse().ok()?,
        scale: scale.parse().ok()?,
        range: None,
        calibrated_for: None,
    };

    let fingerprint = fingerprints.split(',').find_map(|entry| entry.strip_prefix(name)?.strip_prefix('='));
    let model = PartModel { fingerprint: fingerprint.map(str::to_owned), ..PartModel::default() };
    Some(ResolvedPart { model: (part.source == ScoreSource::Model).then_some(model), part })
}

fn read_source(text: &str) -> Option<ScoreSource> {
    let Some(call) = text.strip_suffix(')') else { return Some(ScoreSource::Model) };
    if let Some(column) = call.strip_prefix("column(") {
        return Some(ScoreSource::Column(column.to_owned()));
    }
    let (free, limit) = call.strip_prefix("length(")?.split_once(", ")?;
    Some(ScoreSource::Length(LengthPenalty { free: free.parse().ok()?, limit: limit.parse().ok()? }))
}
