//! `assay curate`: creates a dataset of preference pairs from a recipe. `crates/offline/curate` has the rules of the steps; this
//! module finds and reads the files, gets scores, and writes the output.

pub(crate) mod args;
mod dataset;
mod manifest;
mod scores;

use std::collections::BTreeMap;
use std::mem;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, Result, anyhow};
use curate::Recipe;

use self::args::Curate as Args;
use self::dataset::Dataset;
use self::manifest::Manifest;
use super::{check_inputs_outside, exit_code, write_json};
use crate::{screen, sources};

/// Runs the command.
pub(crate) fn run(args: &Args) -> Result<ExitCode> {
    let mut recipe = load_recipe(args)?;
    let input_files = resolve_files(&mut recipe, args)?;
    check_inputs_outside(input_files.values(), &args.output)?;

    let mut manifest =
        Manifest { recipe: records::sha256(&args.recipe)?, without: args.without.clone(), ..Manifest::default() };
    for (name, path) in input_files {
        manifest.files.insert(name, records::sha256(&path)?);
    }

    let mut dataset = Dataset::read(args, &recipe.sources, manifest)?;
    for (index, step) in recipe.steps.iter().enumerate() {
        dataset.apply(step).with_context(|| format!("{}: steps[{index}]", args.recipe.display()))?;
    }
    let manifest = dataset.write(&args.output.join("pairs.jsonl"))?;

    manifest.log_warnings();
    write_json(&args.output.join("manifest.json"), &manifest)?;
    screen::print(&manifest.text())?;
    Ok(exit_code(manifest.bad_rows.count() + manifest.unscored as u64))
}

/// Reads and checks the recipe, and removes the sources of `--without`.
fn load_recipe(args: &Args) -> Result<Recipe> {
    let mut recipe: Recipe = runtime::config::load(&args.recipe)?;
    let invalid = |problem| anyhow!("{}: {problem}", args.recipe.display());

    recipe.check().map_err(invalid)?;
    for source in &args.without {
        recipe.remove_source(source).map_err(invalid)?;
    }
    Ok(recipe)
}

/// Replaces the file names in a recipe with the files that they stand for, in the data folder or on the hub. Returns
/// all those files, by names that do not depend on their location.
fn resolve_files(recipe: &mut Recipe, args: &Args) -> Result<BTreeMap<String, PathBuf>> {
    let hub = args.scoring.hub.options();
    let mut files_by_name = BTreeMap::new();

    // only the sources: a step may well remove the prompts of all splits of a benchmark
    for name in recipe.sources.iter().flat_map(|source| &source.files) {
        sources::check_splits_in(&args.data, name, &Vec::new)?;
    }

    for file_list in recipe.files() {
        for name in mem::take(file_list) {
            for file in sources::files(&[locate(&name, &args.data)], &hub)? {
                files_by_name.insert(portable_name(&name, &file), file.clone());
                file_list.push(file);
            }
        }
    }
    Ok(files_by_name)
}

/// Returns the place of a name in a recipe: the data folder, or the hub if it is not there and looks like `owner/name`.
fn locate(name: &Path, data_folder: &Path) -> PathBuf {
    let local = data_folder.join(name);
    let second_part = name.iter().nth(1);
    let may_be_on_hub = name.is_relative() && second_part.is_some_and(|part| !records::is_data(part.as_ref()));

    if may_be_on_hub && records::files(&local).is_err() { format!("hf://{}", name.display()).into() } else { local }
}

/// Returns the name of a file in the manifest. `name` is the file, pattern, folder or dataset that the recipe names.
fn portable_name(name: &Path, file: &Path) -> String {
    let file_name = file.file_name().unwrap_or_default();
    let is_file_or_pattern = name.ends_with(file_name) || name.to_string_lossy().contains('*');

    let path = if is_file_or_pattern { name.with_file_name(file_name) } else { name.join(file_name) };
    path.display().to_string()
}
