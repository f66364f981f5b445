//! Checks that the modules in each folder of each crate import each other in one direction. A module may also use the
//! items of its parent.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use crate::crate_map::crate_folders;
use crate::{assert_no_problems, files};

/// The source of each module of a crate, by its path.
type Modules<'a> = BTreeMap<Vec<&'a str>, String>;

/// The modules that each module imports.
type ImportGraph<'a> = BTreeMap<&'a str, BTreeSet<&'a str>>;

/// Returns the names and texts of all Rust files.
fn sources() -> Vec<(String, String)> {
    let rust = files().into_iter().filter(|(name, _)| name.ends_with(".rs"));
    rust.filter_map(|(name, path)| Some((name, fs::read_to_string(path).ok()?))).collect()
}

/// Returns the modules in a crate's source folder, without tests and comments.
fn modules<'a>(sources: &'a [(String, String)], folder: &str) -> Modules<'a> {
    let mut modules = Modules::new();
    for (name, text) in sources {
        let Some(file) = name.strip_prefix(folder).and_then(|file| file.strip_suffix(".rs")) else { continue };
        if file.contains("tests") {
            continue;
        }

        let path = file.split('/').filter(|part| !["mod", "lib", "main"].contains(part));
        let code = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        modules.insert(path.collect(), code.collect());
    }
    modules
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// Returns the names that follow each path that starts with `prefix`.
fn names_after<'a>(text: &'a str, prefix: &str) -> Vec<&'a str> {
    let mut names = Vec::new();
    for (start, _) in text.match_indices(prefix).filter(|(start, _)| !text[..*start].ends_with(':')) {
        let rest = &text[start + prefix.len()..];
        if rest.starts_with('{') {
            names.extend(words(rest.split(';').next().unwrap_or_default()));
        } else {
            names.extend(words(rest).next());
        }
    }
    names
}

/// Returns the imports between the children of a module. Those of a child's own submodules count for the child.
fn import_graph<'a>(modules: &'a Modules<'a>, parent: &[&str]) -> ImportGraph<'a> {
    let descendants = || {
        let below_parent = modules.iter().filter(|(path, _)| path.len() > parent.len() && path.starts_with(parent));
        below_parent.map(|(path, text)| (&path[parent.len()..], text))
    };

    // the child that a name in the parent stands for
    let mut owners = BTreeMap::new();
    for (path, _) in descendants() {
        let child = path[0];
        let exported = ["use self::", "use "].map(|start| names_after(&modules[parent], &format!("{start}{child}::")));
        owners.extend(exported.into_iter().flatten().chain([child]).map(|name| (name, child)));
    }

    let mut graph = ImportGraph::new();
    for (path, text) in descendants() {
        let child = path[0];
        let names = [names_after(text, &absolute_path(parent)), names_after(text, &"super::".repeat(path.len()))];
        let siblings = names.iter().flatten().filter_map(|name| owners.get(name)).filter(|&&owner| owner != child);
        graph.entry(child).or_default().extend(siblings);
    }
    graph
}

fn absolute_path(module: &[&str]) -> String {
    module.iter().fold("crate::".to_owned(), |path, name| path + name + "::")
}

/// Returns the children of a module that are in a cycle of imports, or that import one.
fn cycles<'a>(modules: &'a Modules<'a>, parent: &[&str]) -> Vec<String> {
    let mut graph = import_graph(modules, parent);

    // remove modules that import nothing of the rest, until none is left or the rest is a cycle
    while let Some((&leaf, _)) = graph.iter().find(|(_, imports)| imports.iter().all(|name| !graph.contains_key(name)))
    {
        graph.remove(leaf);
    }

    let prefix = absolute_path(parent);
    graph.iter().map(|(child, imports)| format!("{prefix}{child} is in a cycle or imports one: {imports:?}")).collect()
}

#[test]
fn the_modules_of_every_crate_import_each_other_in_one_direction() {
    let sources = sources();

    let mut problems = Vec::new();
    for folder in crate_folders() {
        let modules = modules(&sources, &format!("{folder}/src/"));
        assert!(!modules.is_empty(), "no modules were found in {folder}");

        let cycles = modules.keys().flat_map(|parent| cycles(&modules, parent));
        problems.extend(cycles.map(|cycle| format!("{folder}: {cycle}")));
    }
    assert_no_problems(&problems);
}

#[test]
fn a_cycle_is_found_through_any_kind_of_path() {
    let modules_in_cycle = |text: &str| {
        let files = [
            ("x/mod.rs", "pub(crate) use self::a::{A, Other};"),
            ("x/a.rs", "use super::b::B;"),
            ("x/b/inner.rs", text),
        ];
        let sources = files.map(|(name, text)| (name.to_owned(), text.to_owned()));
        cycles(&modules(&sources, ""), &["x"]).len()
    };

    let cyclic = ["use super::super::a::A;", "use super::super::{Own, Other};", "let a = crate::x::A::new();"];
    assert_eq!(cyclic.map(modules_in_cycle), [2; 3]);

    let acyclic = ["use super::super::Own;", "use super::A;", "// use crate::x::A;"];
    assert_eq!(acyclic.map(modules_in_cycle), [0; 3]);
}
