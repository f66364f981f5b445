//! Generates the Python client's names of columns from the tables.

use std::collections::BTreeSet;
use std::fs;

use super::*;

const PYTHON_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../clients/python/src/assay_reward/column_names.py");
const COMMIT_COMMAND: &str = "COMMIT_SURFACE=1 make test CRATE=conversation ONLY=python";

/// Writes a tuple as Python's formatter does.
fn tuple(names: &[&str], indentation: &str) -> String {
    if let [name] = names {
        return format!("(\"{name}\",)");
    }
    let lines: String = names.iter().map(|name| format!("{indentation}    \"{name}\",\n")).collect();
    format!("(\n{lines}{indentation})")
}

fn python_module() -> String {
    let mut aliases = String::new();
    for KnownColumn { names, .. } in KNOWN_COLUMNS {
        aliases += &format!("    \"{}\": {},\n", names[0], tuple(names, "    "));
    }

    let mut in_layouts = BTreeSet::new();
    for layout in LAYOUTS.iter().chain(RANKING_LAYOUTS).chain([&NEMO_GYM]) {
        in_layouts.extend(layout.signs.iter().map(|(column, _)| *column));
        in_layouts.extend(layout.columns.iter().filter_map(|(_, path)| path.split('.').next()));
    }

    format!(
        "\"\"\"The names of the columns that a gateway reads.\"\"\"\n\n\
         # Generated from crates/conversation/src/reader/names.rs: {COMMIT_COMMAND}\n\n\
         ALIASES: dict[str, tuple[str, ...]] = {{\n{aliases}}}\n\
         LAYOUT_COLUMNS: tuple[str, ...] = {}\n\
         RUBRIC_HOLDERS: tuple[str, ...] = {}\n",
        tuple(&Vec::from_iter(in_layouts), ""),
        tuple(&RUBRIC_HOLDERS, ""),
    )
}

#[test]
#[expect(clippy::disallowed_methods, reason = "a developer sets this variable to write the file")]
fn the_python_client_has_the_same_names() {
    if std::env::var_os("COMMIT_SURFACE").is_some() {
        fs::write(PYTHON_FILE, python_module()).unwrap();
    }
    assert!(fs::read_to_string(PYTHON_FILE).unwrap() == python_module(), "run `{COMMIT_COMMAND}`");
}
