//! Selects the code that computes a model: the crate `model` for decoders, and `bidirectional` for encoder models. The
//! second is in builds with the feature `encoder-models` only.

use std::sync::Arc;

use collective::Collective;
use model::{Compute, Config, Error, Model, WeightFiles};

/// Checks that this build can compute a model.
///
/// # Errors
/// If it lacks the feature for encoder models, with the remedy.
pub fn check_build(config: &Config) -> Result<(), Error> {
    check_feature(config, cfg!(feature = "encoder-models"))
}

fn check_feature(config: &Config, has_encoder_models: bool) -> Result<(), Error> {
    if config.bidirectional.is_none() || has_encoder_models {
        return Ok(());
    }

    Err(Error::Device(format!(
        "{} is an encoder model, and this assay was built without them: install the wheel (docs/install.md), or build \
         with `cargo build --release --package assay --features encoder-models`",
        config.blueprint.name
    )))
}

/// Returns everything besides the checkpoint that the bits of the scores depend on, as [`model::numerics()`] does.
///
/// # Errors
/// If the device is not available, or this build cannot compute the model.
pub fn numerics(config: &Config, compute: &Compute, world_size: usize) -> Result<String, Error> {
    check_build(config)?;
    #[cfg(feature = "encoder-models")]
    if config.bidirectional.is_some() {
        return bidirectional::numerics();
    }
    model::numerics(config, compute, world_size)
}

/// Loads one rank of a model, as [`Model::load`] does.
pub(crate) fn load(
    config: &Config,
    files: &WeightFiles,
    collective: Arc<dyn Collective>,
    compute: &Compute,
) -> Result<(Model, Vec<String>), Error> {
    check_build(config)?;
    #[cfg(feature = "encoder-models")]
    if let Some(settings) = &config.bidirectional {
        compute.check(config)?;
        return bidirectional::load(config, settings, &files.base, compute);
    }
    Model::load(config, files, collective, compute)
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_build_without_the_feature_refuses_only_encoder_models_and_names_the_feature() {
        let parse = |text| Config::parse(Path::new("config.json"), text).unwrap();
        let decoder = parse(include_str!("../../../tests/golden/qwen3/config.json"));
        let encoder_model = parse(include_str!("../../../tests/golden/encoders/bert/config.json"));

        assert!(check_feature(&decoder, false).is_ok() && check_feature(&encoder_model, true).is_ok());
        let refused = check_feature(&encoder_model, false).unwrap_err().to_string();
        assert!(refused.contains("--features encoder-models"), "{refused}");
    }
}
