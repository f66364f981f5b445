//! The settings of the services: a TOML file for each, merged with flags. Unknown keys and invalid values are errors.
//!
//! Each setting is a field with a doc comment and a default. `assay config show` prints both, and clap derives a flag
//! from fields with `#[arg(long)]`. Settings of a library are the library's own struct.

mod adapters;
mod catalog;
mod device;
mod engine_table;
mod exposure;
mod file;
mod flags;
mod gateway;
mod gpu;
mod model;
mod nccl;
mod readout;
mod registry;
mod reward_file;
mod served;
mod shard;
mod show;
mod threads;
mod weights;

use std::path::Path;

use anyhow::Result;
use schemars::JsonSchema;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::adapters::Adapters;
pub(crate) use self::catalog::Catalog;
pub(crate) use self::device::{Devices, DtypeName, node_name};
pub(crate) use self::file::load_file;
pub(crate) use self::flags::Flags;
pub(crate) use self::gateway::{GatewaySettings, ShardConnections};
pub(crate) use self::gpu::GpuSettings;
pub(crate) use self::model::{DEFAULT_STEP_TOKENS, ModelChoices, ModelSettings};
pub(crate) use self::nccl::{check_nccl, nccl_defaults};
pub(crate) use self::readout::OutputKind;
pub(crate) use self::registry::RegistrySettings;
pub(crate) use self::reward_file::RewardFile;
pub(crate) use self::served::ServedSettings;
pub(crate) use self::shard::{ShardModel, ShardSettings};
pub(crate) use self::show::format_settings;
pub(crate) use self::threads::{parse_threads, threads_or_cores};
pub(crate) use self::weights::WeightsSpec;

/// Default addresses. The ports are above the system's ports and below Linux's ephemeral ports, which start at 32768. A
/// shard has no admin port by default; 7611 is reserved for it.
mod ports {
    pub(super) const GATEWAY: &str = "127.0.0.1:7600";
    pub(super) const GATEWAY_ADMIN: &str = "127.0.0.1:7601";
    pub(super) const SHARD: &str = "127.0.0.1:7610";
}

/// The settings of a service.
pub(crate) trait Settings: Default + DeserializeOwned + JsonSchema + Serialize {
    /// Returns the defaults with an example model, because a service needs one.
    fn example() -> Self;

    /// Sets the example model if none is set, and returns true in that case. A flag may still name the model.
    fn fill_missing_model(&mut self) -> bool;

    /// Reads a settings file, or takes the defaults.
    fn load(file: Option<&Path>) -> Result<Self> {
        let Some(file) = file else { return Ok(Self::default()) };
        let mut settings: Self = load_file(file)?;
        settings.resolve_paths(file);
        Ok(settings)
    }

    /// Completes the paths that are relative to the settings file, which has just been read.
    fn resolve_paths(&mut self, file: &Path);

    /// Reads the reward files, and adds their models. Call it once, after the flags are applied.
    fn read_rewards(&mut self) -> Result<()>;

    /// Checks the values without reading other files.
    fn check(&self) -> Result<()>;

    /// Checks that the files that the settings name can be used.
    fn check_files(&self) -> Result<()>;
}

#[cfg(test)]
mod tests;
