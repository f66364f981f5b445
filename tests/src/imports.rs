//! Checks that the modules in each folder of `crates/architecture` and `crates/model` import each other in one
//! direction. A module may also use the items of its parent.

use std::collections::{BTreeMap, BTreeSet};

use crate::language::sources;
use crate::tidy::none;

/// The source of each module of a crate, by its path.
type Modules<'a> = BTreeMap<Vec<&'a str>, String>;

/// Returns the modules in a crate's source folder, without tests and comments.
fn modules<'a>(sources: &'a [(String, String)], folder: &str) -> Modules<'a> {
    let module = |(name, text): &'a (String, String)| {
        let file = name.strip_prefix(folder)?.strip_suffix(".rs").filter(|file| !file.contains("tests"))?;
        let path = file.split('/').filter(|part| !["mod", "lib"].contains(part));
        Some((path.collect(), text.lines().filter(|line| !line.trim_start().starts_with("//")).collect()))
    };
    sources.iter().filter_map(module).collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// Returns the names that follow each path that starts with `prefix`.
fn names_after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let starts = text.match_indices(prefix).map(|(start, _)| start).filter(|&start| !text[..start].ends_with(':'));
    let names = |rest: &'a str| match rest.starts_with('{') {
        true => words(rest.split(';').next().unwrap_or_default()).collect(),
        false => words(rest).take(1).collect::<Vec<_>>(),
    };
    starts.flat_map(|start| names(&text[start + prefix.len()..])).collect()
}

/// Returns the children of a module that are in a cycle of imports, or that import one.
fn cycles(modules: &Modules<'_>, parent: &[&str]) -> Vec<String> {
    let below = || modules.iter().filter_map(|(path, text)| Some((path.strip_prefix(parent)?.split_first()?, text)));
    // the child that a name in the parent stands for
    let mut owners = BTreeMap::new();
    for ((&child, _), _) in below() {
        let exported = ["use self::", "use "].map(|start| names_after(&modules[parent], &format!("{start}{child}::")));
        owners.extend(exported.into_iter().flatten().chain([child]).map(|name| (name, child)));
    }
    let absolute = parent.iter().fold("crate::".to_owned(), |path, name| path + name + "::");
    let mut imports = BTreeMap::<&str, BTreeSet<&str>>::new();
    for ((&child, deeper), text) in below() {
        let names = [names_after(text, &absolute), names_after(text, &"super::".repeat(1 + deeper.len()))].concat();
        let others = names.into_iter().filter_map(|name| owners.get(name)).filter(|&&other| other != child);
        imports.entry(child).or_default().extend(others);
    }
    // removes modules that import nothing of the rest, until none is left or the rest is a cycle
    while let Some((&leaf, _)) = imports.iter().find(|(_, all)| all.iter().all(|one| !imports.contains_key(one))) {
        imports.remove(leaf);
    }
    imports.iter().map(|(child, all)| format!("{absolute}{child} is in a cycle or imports one: {all:?}")).collect()
}

#[test]
fn modules_of_architecture_and_model_import_each_other_in_one_direction() {
    let sources = sources();
    for folder in ["crates/architecture/src/", "crates/model/src/"] {
        let modules = modules(&sources, folder);
        assert!(modules.len() > 10, "only {} modules were found in {folder}", modules.len());
        none(&modules.keys().flat_map(|parent| cycles(&modules, parent)).collect::<Vec<_>>());
    }
}

#[test]
fn a_cycle_is_found_through_any_kind_of_path() {
    let found = |text: &str| {
        let files = [
            ("x/mod.rs", "pub(crate) use self::a::{A, Other};"),
            ("x/a.rs", "use super::b::B;"),
            ("x/b/inner.rs", text),
        ];
        let sources = files.map(|(name, text)| (name.to_owned(), text.to_owned()));
        cycles(&modules(&sources, ""), &["x"]).len()
    };
    let cyclic = ["use super::super::a::A;", "use super::super::{Own, Other};", "let a = crate::x::A::new();"];
    assert_eq!(cyclic.map(found), [2; 3]);
    assert_eq!(["use super::super::Own;", "use super::A;", "// use crate::x::A;"].map(found), [0; 3]);
}
