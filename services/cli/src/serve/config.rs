//! `assay config`: checks settings files and prints the defaults.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{Context as _, Result};

use super::args::{Config, ConfigCommand, ServiceKind};
use crate::screen;
use crate::settings::{GatewaySettings, Settings, ShardSettings, format_settings};

/// Runs the command.
pub(crate) fn run(args: &Config) -> Result<ExitCode> {
    let output = match &args.command {
        ConfigCommand::Check { service: ServiceKind::Gateway, file } => check::<GatewaySettings>(file)?,
        ConfigCommand::Check { service: ServiceKind::Shard, file } => check::<ShardSettings>(file)?,
        ConfigCommand::Show { service: ServiceKind::Gateway } => format_settings(&GatewaySettings::example())?,
        ConfigCommand::Show { service: ServiceKind::Shard } => format_settings(&ShardSettings::example())?,
    };

    screen::print(&output)?;
    Ok(ExitCode::SUCCESS)
}

fn check<T: Settings>(file: &Path) -> Result<String> {
    let mut settings = T::load(Some(file))?;
    settings.read_rewards()?;
    let hint =
        if settings.fill_missing_model() { "; it names no model, so start the service with --model" } else { "" };

    settings.check().and_then(|()| settings.check_files()).with_context(|| file.display().to_string())?;
    Ok(format!("{}: good{hint}\n", file.display()))
}
