//! Holds the code to its map: which crate may depend on which, and who may link what.
//!
//! ARCHITECTURE.md explains the map; the tables here are the same map for the machine. A change of the map changes
//! both, and its commit says why.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::versions::VERSION;
use crate::{assert_no_problems, files, relative, repo_root};

// === the map ===

/// A crate of the workspace, its folder, and the crates of the workspace that it may depend on.
type SourcePlace = (&'static str, &'static str, &'static [&'static str]);

/// All crates. The two services meet only on the wire.
const MAP: &[SourcePlace] = &[
    ("fuzz", "tests/fuzz", &[]),
    ("tidy", "tests/tidy", &[]),
    ("simulation", "tests/simulation", &["dispatch", "model", "protocol", "shard"]),
    ("protocol", "crates/protocol", &[]),
    ("proto", "crates/proto", &["protocol"]),
    ("jinja", "crates/jinja", &[]),
    ("conversation", "crates/conversation", &[]),
    ("prompt", "crates/prompt", &["architecture", "conversation", "jinja"]),
    ("architecture", "crates/architecture", &["protocol"]),
    ("policy", "crates/policy", &["jinja", "conversation", "prompt"]),
    ("judge", "crates/judge", &["jinja", "conversation", "prompt", "protocol"]),
    ("reward", "crates/reward", &["conversation", "proto"]),
    ("cuda", "crates/cuda", &[]),
    ("collective", "crates/collective", &["cuda"]),
    ("batch", "crates/batch", &["architecture", "protocol"]),
    ("ops", "crates/ops", &["architecture", "batch", "collective", "protocol"]),
    ("model", "crates/model", &["architecture", "batch", "collective", "cuda", "ops", "protocol", "torch-file"]),
    ("deberta", "crates/deberta", &["architecture", "model", "ops", "protocol"]),
    ("discovery", "crates/discovery", &[]),
    ("checkpoint", "crates/checkpoint", &["torch-file"]),
    ("torch-file", "crates/torch-file", &[]),
    ("config", "crates/config", &[]),
    ("runtime", "crates/runtime", &["config", "limits"]),
    ("client", "crates/client", &["proto", "reward", "runtime"]),
    ("engine-client", "crates/engine-client", &[]),
    ("records", "crates/offline/records", &["conversation"]),
    ("job", "crates/offline/job", &["client", "conversation", "proto", "records", "reward"]),
    ("curate", "crates/offline/curate", &["conversation", "records"]),
    ("evaluate", "crates/offline/evaluate", &["conversation", "records"]),
    ("fit", "crates/offline/fit", &["ops"]),
    (
        "train",
        "crates/offline/train",
        &["architecture", "checkpoint", "fit", "conversation", "ops", "prompt", "records"],
    ),
    ("limits", "crates/limits", &[]),
    ("dispatch", "crates/dispatch", &["config", "limits", "protocol"]),
    ("generations", "crates/generations", &["dispatch", "proto"]),
    (
        "gateway",
        "services/gateway",
        &[
            "dispatch", "generations", "judge", "limits", "proto", "protocol", "conversation", "prompt", "checkpoint",
            "discovery", "reward", "runtime", "engine-client",
        ],
    ),
    (
        "shard",
        "services/shard",
        &[
            "generations", "proto", "protocol", "model", "deberta", "collective", "cuda", "checkpoint", "discovery",
            "runtime",
        ],
    ),
    (
        "assembly",
        "services/assembly",
        &[
            "architecture", "checkpoint", "discovery", "gateway", "generations", "judge", "model", "conversation",
            "policy", "prompt", "proto", "protocol", "reward", "runtime", "shard", "engine-client",
        ],
    ),
    (
        "assay",
        "services/cli",
        &[
            "client", "curate", "dispatch", "evaluate", "fit", "gateway", "shard", "proto", "records", "protocol",
            "conversation", "prompt", "architecture", "checkpoint", "model", "discovery", "runtime", "train",
            "assembly", "job", "judge", "policy", "reward", "engine-client",
        ],
    ),
];

/// Crates of others that only some may link. Dev-dependencies are free; deny.toml guards the ways around this list.
const LINKS: &[(&str, &[&str])] = &[
    ("tokio", &["discovery", "runtime", "client", "job", "gateway", "shard", "assembly", "assay"]),
    ("tonic", &["proto", "runtime", "client", "gateway", "shard", "assembly", "assay"]),
    ("tonic-health", &["runtime"]),
    ("prost", &["prompt", "proto"]),
    ("etcd-client", &["discovery"]),
    ("candle-core", &["deberta", "train"]),
    ("candle-nn", &["deberta", "train"]),
    ("candle-transformers", &["deberta"]),
    ("libloading", &["cuda"]),
    ("cc", &["model"]),
    ("tokenizers", &["prompt"]),
    ("minijinja", &["evaluate", "jinja"]),
    ("hf-hub", &["checkpoint"]),
    ("ureq", &["checkpoint"]),
    ("flate2", &["gateway", "records", "runtime"]),
    ("zstd", &["records", "runtime"]),
    ("zip", &["torch-file"]),
    ("parquet", &["records"]),
    ("clap", &["conversation", "assay"]),
    ("anyhow", &["assay"]),
    ("indicatif", &["checkpoint", "assay"]),
    ("tracing-subscriber", &["runtime"]),
    ("opentelemetry", &["runtime"]),
    ("opentelemetry_sdk", &["runtime"]),
    ("opentelemetry-otlp", &["runtime"]),
    ("tracing-opentelemetry", &["runtime"]),
    ("axum", &["runtime"]),
    ("hyper", &["runtime", "engine-client"]),
    ("tokio-rustls", &["runtime", "engine-client"]),
    ("metrics", &["runtime", "gateway", "shard"]),
    ("metrics-exporter-prometheus", &["runtime"]),
    ("tonic-reflection", &["gateway"]),
    ("tower-http", &["gateway"]),
    ("toml", &["config", "judge", "assay"]),
    ("comfy-table", &["assay"]),
    ("hdrhistogram", &["assay"]),
];

/// The crate that may depend on everything.
const TESTS: &str = "tests";

// === the workspace, as cargo sees it ===

/// A crate of the workspace, and the dependencies that end up in its build.
struct Package {
    name: String,
    folder: String,
    version: String,
    published: bool,
    dependencies: Vec<Dependency>,
}

struct Dependency {
    name: String,
    dev: bool,
}

fn workspace() -> Vec<Package> {
    let root = repo_root();
    let output = Command::new(env!("CARGO"))
        .args(["metadata", "--format-version", "1", "--no-deps", "--offline"])
        .current_dir(&root)
        .output()
        .expect("cargo metadata starts");
    assert!(output.status.success(), "cargo metadata: {}", String::from_utf8_lossy(&output.stderr));

    let metadata: Value = serde_json::from_slice(&output.stdout).expect("cargo metadata is JSON");
    metadata["packages"].as_array().unwrap().iter().map(|package| parse_package(package, &root)).collect()
}

fn parse_package(package: &Value, root: &Path) -> Package {
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let manifest = PathBuf::from(text(&package["manifest_path"]));
    let dependency =
        |value: &Value| Dependency { name: text(&value["name"]), dev: value["kind"].as_str() == Some("dev") };
    Package {
        name: text(&package["name"]),
        folder: relative(manifest.parent().unwrap(), root),
        version: text(&package["version"]),
        published: package["publish"].as_array().is_none_or(|registries| !registries.is_empty()),
        dependencies: package["dependencies"].as_array().unwrap().iter().map(dependency).collect(),
    }
}

// === the checks ===

/// Returns every difference between these crates and the map.
fn map_violations(packages: &[Package]) -> Vec<String> {
    let places: BTreeMap<_, _> = MAP.iter().map(|(name, folder, edges)| (*name, (*folder, *edges))).collect();
    let mut problems = Vec::new();
    for package in packages.iter().filter(|package| package.name != TESTS) {
        let Some((folder, edges)) = places.get(package.name.as_str()) else {
            problems.push(format!("{} is not in the table in ARCHITECTURE.md", package.name));
            continue;
        };
        if package.folder != *folder {
            problems.push(format!("{} lies in {}, its place is {folder}", package.name, package.folder));
        }
        for dependency in &package.dependencies {
            if let Some(reason) = refusal(&package.name, edges, dependency) {
                problems.push(format!(
                    "{} -> {}: {reason} (see the table in ARCHITECTURE.md)",
                    package.name, dependency.name
                ));
            }
        }
    }
    problems
}

/// Returns the reason why a dependency is not allowed, or `None` if it is.
fn refusal(from: &str, edges: &[&str], to: &Dependency) -> Option<String> {
    let name = to.name.as_str();
    let place = MAP.iter().find(|(known, ..)| *known == name);

    if to.dev {
        let service = place.is_some_and(|(_, folder, _)| folder.starts_with("services/"));
        return (service && name != from).then(|| "services are tested from the tests crate".to_owned());
    }
    if name == TESTS {
        return Some("the tests are no part of the product".to_owned());
    }

    if place.is_some() {
        let allowed = if edges.is_empty() { "no other crate of ours".to_owned() } else { edges.join(", ") };
        return (!edges.contains(&name)).then(|| format!("{from} may depend on {allowed}"));
    }

    let (_, linkers) = LINKS.iter().find(|(known, _)| *known == name)?;
    let allowed = if linkers.is_empty() { "nobody".to_owned() } else { linkers.join(", ") };
    (!linkers.contains(&from)).then(|| format!("{name} may be linked by {allowed}"))
}

/// Returns the folders of all crates on the map.
pub(crate) fn crate_folders() -> impl Iterator<Item = &'static str> {
    MAP.iter().map(|(_, folder, _)| *folder)
}

// === tests ===

#[test]
fn every_dependency_is_allowed_by_the_architecture_map() {
    assert_no_problems(&map_violations(&workspace()));
}

#[test]
fn every_crate_is_private_and_takes_the_workspace_lints() {
    let mut problems = Vec::new();
    for package in workspace() {
        let manifest = format!("{}/Cargo.toml", package.folder);
        let text = fs::read_to_string(repo_root().join(&manifest)).unwrap();
        if !text.contains("[lints]\nworkspace = true") {
            problems.push(format!("{manifest}: [lints] workspace = true is missing"));
        }
        if !text.contains("rust-version.workspace = true") {
            problems.push(format!("{manifest}: rust-version.workspace = true is missing"));
        }
        if package.published {
            problems.push(format!("{manifest}: publish.workspace = true is missing"));
        }
        if package.version != VERSION {
            problems.push(format!("{manifest}: version is {}, expected version.workspace = true", package.version));
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn debug_assertions_are_on_in_the_crates_that_have_any() {
    let manifest = fs::read_to_string(repo_root().join("Cargo.toml")).unwrap();
    let files = files();

    let mut problems = Vec::new();
    for Package { name, folder, .. } in workspace().into_iter().filter(|package| package.name != "tidy") {
        let setting = format!("{name} = {{ debug-assertions = true");
        if manifest.lines().any(|line| line.starts_with(&setting)) {
            continue;
        }
        for (file, path) in files.iter().filter(|(file, _)| file.starts_with(&format!("{folder}/src/"))) {
            if fs::read_to_string(path)
                .is_ok_and(|text| text.contains("debug_assert!") || text.contains("debug_assert_"))
            {
                problems.push(format!("{file}: its debug assertion needs `{setting} }}` in [profile.dev.package]"));
            }
        }
    }
    assert_no_problems(&problems);
}

#[test]
fn the_architecture_names_every_crate() {
    let text = fs::read_to_string(repo_root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md exists");
    let unnamed = workspace().into_iter().filter(|package| package.name != TESTS && !text.contains(&package.folder));
    let problems: Vec<_> = unnamed.map(|package| format!("ARCHITECTURE.md does not name {}", package.folder)).collect();
    assert_no_problems(&problems);
}

#[test]
fn a_forbidden_dependency_is_detected() {
    let offences = |name: &str, folder: &str, dependency: &str, dev: bool| {
        let dependencies = vec![Dependency { name: dependency.to_owned(), dev }];
        let name = name.to_owned();
        let folder = folder.to_owned();
        let version = VERSION.to_owned();
        map_violations(&[Package { name, folder, version, published: false, dependencies }])
    };

    let expected =
        "prompt -> model: prompt may depend on architecture, conversation, jinja (see the table in ARCHITECTURE.md)"
            .to_owned();
    assert_eq!(offences("prompt", "crates/prompt", "model", false), [expected]);
    assert_eq!(offences("model", "crates/model", "collective", false), [""; 0]);
    assert_eq!(offences("model", "crates/model", "prompt", true), [""; 0]);
    assert_eq!(offences("model", "crates/model", "shard", true).len(), 1);
    assert_eq!(offences("model", "crates/model", "tests", false).len(), 1);
    assert_eq!(offences("gateway", "services/gateway", "shard", false).len(), 1);
    assert_eq!(offences("gateway", "services/gateway", "libloading", false).len(), 1);
    assert_eq!(offences("model", "crates/model", "tokio", false).len(), 1);
    assert_eq!(offences("model", "crates/model", "rayon", false), [""; 0]);
    assert_eq!(offences("model", "crates/models", "rayon", false).len(), 1);
    assert_eq!(offences("utils", "crates/utils", "rayon", false).len(), 1);
}
