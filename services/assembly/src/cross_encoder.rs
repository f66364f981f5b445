//! Decides if a model is read as a cross-encoder of sentence-transformers, and reads the library's files.

use architecture::Output;
use checkpoint::Checkpoint;
use prompt::CrossEncoderSources;

use crate::error::{Error, Result};
use crate::spec::ModelSpec;
use crate::text::read;

/// The module that reads labels of a language model. Such a model is served as a judge.
const LABEL_MODULE: &str = "LogitScore";

/// Returns the settings of a cross-encoder. They do not hold for a judge, or for a head that the user has named.
///
/// # Errors
/// If a file cannot be read, or the score comes from further modules.
pub(crate) fn read_cross_encoder(checkpoint: &Checkpoint, spec: &ModelSpec) -> Result<Option<CrossEncoderSources>> {
    if spec.readout.output == Output::Labels {
        return Ok(None);
    }
    let Some(files) = checkpoint.cross_encoder()? else { return Ok(None) };

    let place = checkpoint.source.to_string();
    if let Some(head) = &spec.readout.head {
        tracing::warn!("{place}: the rule of the head {head} replaces the settings of sentence-transformers");
        return Ok(None);
    }
    if files.other_modules == [LABEL_MODULE] {
        return Ok(None);
    }
    if !files.other_modules.is_empty() {
        let problem = format!(
            "modules.json has modules that are not implemented ({}): use a cross-encoder whose only module is a \
             Transformer for sequence classification",
            files.other_modules.join(", ")
        );
        return Err(Error::Files { place, problem });
    }

    Ok(Some(CrossEncoderSources {
        model_settings: files.model_settings.as_deref().map(read).transpose()?,
        transformer_settings: files.transformer_settings.as_deref().map(read).transpose()?,
        has_other_template: spec.chat_template.is_some(),
    }))
}
