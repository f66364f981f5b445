//! `assay inspect`: shows a model's properties, or the tokens that it reads, as text or JSON.

pub(crate) mod args;
mod description;
mod reading;
mod readout;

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
        screen::print(&shown(&Description::of(&model, &encoder, &computes)?, args.json)?)?;
        return Ok(ExitCode::SUCCESS);
    };

    let mut sound = true;
    let names = ColumnNames(args.columns.clone());
    for read in reading::of(&encoder, &options, &names, path)? {
        sound &= read.is_sound();
        if !screen::print(&shown(&read, args.json)?)? {
            break;
        }
    }
    Ok(ExitCode::from(if sound { 0 } else { crate::SOME_FAILED }))
}

fn shown(what: &(impl Display + Serialize), as_json: bool) -> Result<String> {
    Ok(if as_json { serde_json::to_string(what)? + "\n" } else { what.to_string() })
}
