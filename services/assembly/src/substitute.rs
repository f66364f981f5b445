//! Prepares a model for a gateway whose files have changed or are gone since the cluster was started. The record says how
//! the original files encoded conversations, and only files that do the same take their place. So neither token ids nor
//! fingerprints change, and replicas accept the gateway as before.

use checkpoint::{FileStamps, HubOptions};
use gateway::ServedModel;
use generations::{ModelRecord, WeightsSource, find_content};
use model::AdapterMode;
use proto::shard::v1::ServedEncoding;

use crate::encoding::ModelEncoding;
use crate::error::{Error, Result};
use crate::open::{OpenModel, Purpose, open};
use crate::served::ServedSpec;
use crate::spec::ModelSpec;
use crate::versions::{at_commit, settings_name};

/// Returns an opened model as a gateway of a cluster serves it. Its files may have replaced those that the record knows.
///
/// # Errors
/// Those of [`OpenModel::serve`].
pub fn serve_in_cluster(
    model: &OpenModel,
    hub: &HubOptions,
    served: &ServedSpec,
    record: &ModelRecord,
) -> Result<ServedModel> {
    let text_digest = model.text_digest()?;
    let original = find_encoding(record, &settings_name(&model.spec, hub));
    if let Some(original) = original.filter(|original| original.text_digest != text_digest) {
        match serve_like(model, served, original) {
            Ok(model) => return Ok(model),
            Err(error) => tracing::warn!(
                model = served.name,
                "the model's files have changed, and replicas with the former ones refuse this gateway: {error}"
            ),
        }
    }
    model.serve(served.clone())
}

/// Returns the model of `spec` as a gateway serves it, from the files of the promoted generation or of that for a
/// rollback. Returns None if the record has no such generation, or if no shard has had the same settings.
///
/// # Errors
/// If the files of these generations cannot be read either, or encode conversations in another way.
pub fn serve_from_record(
    spec: &ModelSpec,
    hub: &HubOptions,
    served: &ServedSpec,
    record: &ModelRecord,
) -> Result<Option<ServedModel>> {
    let settings = settings_name(spec, hub);
    let Some(lost) = find_encoding(record, &settings) else { return Ok(None) };

    // Replicas have accepted these sources. Others may not be permitted.
    let generations = [record.promoted, record.previous].into_iter().flatten();
    let mut sources: Vec<_> = generations.filter_map(|generation| record.source_of(generation)).collect();
    sources.dedup();

    let mut problems = Vec::new();
    for source in sources {
        let generation = source.generation;
        let content = find_content(record, generation, Some(&settings));
        let version = open(&at_commit(spec_for_encoding(spec, &source.weights), content), hub, Purpose::Encode);
        match version.and_then(|version| serve_like(&version, served, lost)) {
            Ok(mut model) => {
                // the folder of a job has stored the original's digest
                std::mem::swap(&mut model.text_digest, &mut model.equivalent_text_digest);
                tracing::warn!(
                    model = served.name,
                    generation,
                    "cannot open the model of the settings, using the same tokenizer and template of a later generation"
                );
                return Ok(Some(model));
            }
            Err(error) => problems.push(format!("generation {generation} cannot take its place: {error}")),
        }
    }
    if problems.is_empty() { Ok(None) } else { Err(Error::Settings(problems.join("; "))) }
}

/// Returns the model of a version, without an adapter beside the base: gateways do not encode with its files.
fn spec_for_encoding(spec: &ModelSpec, source: &WeightsSource) -> ModelSpec {
    let mut version = spec.for_version(source, true);
    version.adapters.retain(|adapter| adapter.mode != AdapterMode::Default);
    version
}

fn find_encoding<'a>(record: &'a ModelRecord, settings: &str) -> Option<&'a ServedEncoding> {
    record.encodings.iter().find(|encoding| encoding.settings == settings)
}

/// Serves a model in place of the original files. Fails unless it encodes like them.
fn serve_like(model: &OpenModel, served: &ServedSpec, original: &ServedEncoding) -> Result<ServedModel> {
    let stamps = FileStamps::of_checkpoints([&model.main.checkpoint]);
    ModelEncoding::read(model)?.check_substitute_for(original)?;

    let model = model.serve(served.clone())?;
    stamps.check_unchanged()?;
    Ok(ServedModel { equivalent_text_digest: original.text_digest.clone(), ..model })
}
