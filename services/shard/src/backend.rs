//! Selects the code that computes a model: the crate `deberta` for DeBERTa, and `model` for all others. The
//! first is in builds with the feature `encoder-models` only.

use std::sync::Arc;

use collective::Collective;
use model::{Compute, Config, CpuOptions, Error, Model, WeightFiles};

/// Checks that this build can compute a model.
///
/// # Errors
/// If it lacks the feature for DeBERTa, with the remedy.
pub fn check_build(config: &Config) -> Result<(), Error> {
    check_feature(config, cfg!(feature = "encoder-models"))
}

fn check_feature(config: &Config, has_encoder_models: bool) -> Result<(), Error> {
    if !config.backbone.is_deberta() || has_encoder_models {
        return Ok(());
    }

    Err(Error::Device(
        "this assay was built without DeBERTa: install the wheel, or build with `cargo build --release --package \
         assay --features encoder-models`"
            .to_owned(),
    ))
}

/// Returns everything besides the checkpoint that the bits of the scores depend on, as [`model::numerics()`] does.
///
/// # Errors
/// If the device is not available, or this build cannot compute the model.
pub fn numerics(config: &Config, compute: &Compute, world_size: usize) -> Result<String, Error> {
    check_build(config)?;
    #[cfg(feature = "encoder-models")]
    if config.backbone.is_deberta() {
        return deberta::numerics(config, compute);
    }
    model::numerics(config, compute, world_size).map_err(|error| error.on_device(compute.device))
}

/// Returns the numerics that an encoder model had on this machine before its kernels changed. None for a decoder, and in
/// a build without the feature, which refused all encoder models then.
///
/// # Errors
/// If candle fails.
pub fn earlier_encoder_numerics(config: &Config) -> Result<Option<String>, Error> {
    match config.backbone {
        #[cfg(feature = "encoder-models")]
        model::Backbone::Encoder(_) => deberta::earlier_numerics().map(Some),
        _ => Ok(None),
    }
}

/// Loads one rank of a model, as [`Model::load`] does.
pub(crate) fn load(
    config: &Config,
    files: &WeightFiles,
    collective: Arc<dyn Collective>,
    compute: &Compute,
    options: CpuOptions,
) -> Result<(Model, Vec<String>), Error> {
    check_build(config)?;
    #[cfg(feature = "encoder-models")]
    if let Some(settings) = config.backbone.encoder()
        && let Some(deberta) = &settings.deberta
    {
        return deberta::load(config, settings, deberta, &files.base, compute);
    }
    Model::load_with(config, files, collective, compute, options).map_err(|error| error.on_device(compute.device))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    #[test]
    fn a_build_without_the_feature_refuses_only_deberta_and_names_the_feature() {
        let parse = |text| Config::parse(Path::new("config.json"), text).unwrap();
        let decoder = parse(include_str!("../../../tests/golden/qwen3/config.json"));
        let deberta = parse(include_str!("../../../tests/golden/encoders/deberta-v3/config.json"));
        let bert = parse(include_str!("../../../tests/golden/encoders/bert/config.json"));

        assert!(check_feature(&decoder, false).is_ok() && check_feature(&bert, false).is_ok());
        assert!(check_feature(&deberta, true).is_ok());
        let refused = check_feature(&deberta, false).unwrap_err().to_string();
        assert!(refused.contains("--features encoder-models"), "{refused}");
    }
}
