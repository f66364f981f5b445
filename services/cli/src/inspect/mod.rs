//! `assay inspect`: shows a model's properties, or the tokens that it reads, as text or JSON.

pub(crate) mod args;
mod description;
mod readout;
mod tokens;

use std::fmt::Display;
use std::process::ExitCode;

use anyhow::Result;
use engine::Purpose;
use prompt::ColumnNames;
use serde::Serialize;

use self::args::Inspect;
use self::description::Description;
use crate::screen;

/// Runs the command.
pub(crate) fn run(args: &Inspect) -> Result<ExitCode> {
    let model = engine::open(&args.model.spec(), &args.model.hub.options(), Purpose::Describe)?;
    let config = &model.main.config;
    let encoder = model.main.encoder()?;
    let options = args.limits.options(config)?;

    let Some(path) = &args.input else {
        let computes = args.compute.computes(args.tensor_parallel, usize::MAX)?;
        config.check_world_size(computes.len())?;
        computes.iter().try_for_each(|compute| compute.check(config))?;
        screen::print(&render(&Description::new(&model, &encoder, &computes)?, args.json)?)?;
        return Ok(ExitCode::SUCCESS);
    };

    let mut all_valid = true;
    let names = ColumnNames(args.columns.clone());
    for conversation in tokens::read_file(&encoder, &options, &names, path)? {
        all_valid &= conversation.is_valid();
        if !screen::print(&render(&conversation, args.json)?)? {
            break;
        }
    }
    Ok(ExitCode::from(if all_valid { 0 } else { crate::EXIT_SOME_FAILED }))
}

fn render(value: &(impl Display + Serialize), as_json: bool) -> Result<String> {
    Ok(if as_json { serde_json::to_string(value)? + "\n" } else { value.to_string() })
}
