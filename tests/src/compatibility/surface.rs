//! Compares everything that users depend on with the lists in `tests/surface/`.
//!
//! Each test makes one list anew: from descriptions in the program, from its output, or from names in the source. An
//! entry that is missing or changed is a failure. A new entry has to be added with [`COMMIT_COMMAND`], which never removes one.

mod grpc;
mod output;
mod source;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use serde_json::Value;
use tests::{golden, repo_root};

use crate::support::assay::assay;
use crate::support::up::{UpServer, get};

const COMMIT_COMMAND: &str = "COMMIT_SURFACE=1 make test CRATE=tests ONLY=surface";

fn read(path: &str) -> String {
    fs::read_to_string(repo_root().join(path)).unwrap()
}

/// Returns the entries of a list.
fn listed(list: &str) -> BTreeSet<String> {
    let text = fs::read_to_string(repo_root().join("tests/surface").join(list));
    text.unwrap_or_default().lines().map(str::to_owned).collect()
}

/// Compares a list with the entries that exist.
#[track_caller]
fn compare(list: &str, entries: impl IntoIterator<Item = String>) {
    let listed = listed(list);
    let entries = entries.into_iter().collect::<BTreeSet<_>>();
    let lines = |entries: Vec<&String>| entries.into_iter().map(|entry| format!("{entry}\n")).collect::<String>();

    let is_to_commit = std::env::vars_os().any(|(name, _)| name == "COMMIT_SURFACE");
    if is_to_commit {
        fs::write(repo_root().join("tests/surface").join(list), lines(entries.union(&listed).collect())).unwrap();
    }

    let missing = lines(listed.difference(&entries).collect());
    let advice = "Users depend on them, so keep an old name as an alias. Delete an entry from the list only if the \
                  manual of the last release does not show it.";
    assert!(missing.is_empty(), "missing or changed in {list}:\n{missing}{advice}");

    let new = lines(entries.difference(&listed).collect());
    assert!(new.is_empty() || is_to_commit, "new in {list}:\n{new}Add them with {COMMIT_COMMAND}");
}

#[test]
fn commands() {
    compare("commands.txt", assay(&["commands"], b"").stdout.lines().map(str::to_owned));
}

// === settings ===

/// Returns the settings of a service with their defaults, such as `gateway [limits] timeout` and `"60s"`. Settings
/// without a default have an empty text.
fn settings(service: &str) -> BTreeMap<String, String> {
    let shown = assay(&["config", "show", service], b"").stdout;
    let mut table = String::new();
    let mut settings = BTreeMap::new();

    for line in shown.lines().filter(|line| !line.starts_with("# ")) {
        let example = line.strip_prefix('#');
        let line = example.unwrap_or(line);
        if let Some((key, value)) = line.split_once(" = ") {
            // the default number of threads is that of the machine's cores
            let has_default = example.is_none() && key != "tokenizer_threads";
            let default = if has_default { format!(" = {value}") } else { String::new() };
            settings.insert(format!("{service} {table}{key}"), default);
        } else if line.starts_with('[') {
            table = format!("{line} ");
        }
    }
    settings
}

/// Returns true if a settings file may have this key, although it is not shown: it is the old name of another one.
fn is_alias(key: &str) -> bool {
    let (service, key) = key.split_once(' ').unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("settings.toml");
    fs::write(&file, key.replace("] ", "]\n") + " = 0\n").unwrap();
    let checked = assay(&["config", "check", service, file.to_str().unwrap()], b"");
    !checked.stderr.contains("unknown field")
}

#[test]
fn settings_keys_and_variables() {
    let shown: BTreeMap<_, _> = ["gateway", "shard"].into_iter().flat_map(settings).collect();
    let aliases = listed("settings.txt").into_iter().filter(|entry| {
        let key = entry.split(" = ").next().unwrap();
        (key.starts_with("gateway ") || key.starts_with("shard ")) && !shown.contains_key(key) && is_alias(key)
    });
    let keys = source::fields("keys", &read("services/gateway/src/tenants/policy.rs"));
    let keys = keys.into_iter().map(|entry| entry.replace("request keys", "keys file"));
    let variables = source::files("services/cli/src").into_iter().flat_map(|(_, text)| source::variables(&text));
    let shown = shown.iter().map(|(key, default)| format!("{key}{default}"));
    compare("settings.txt", shown.chain(aliases).chain(keys).chain(variables));
}

// === HTTP ===

/// Adds the fields that a JSON schema describes, and the words that they accept. `document` has the named schemas.
fn describe(path: &str, schema: &Value, document: &Value, entries: &mut Vec<String>) {
    for (name, inner) in schema["properties"].as_object().into_iter().flatten() {
        entries.push(format!("{path} {name}"));
        describe(&format!("{path} {name}"), inner, document, entries);
    }
    let words = schema["enum"].as_array().into_iter().flatten().chain(schema.get("const"));
    entries.extend(words.map(|word| format!("{path} = {word}")));

    let named = schema["$ref"].as_str().map(|pointer| document.pointer(&pointer[1..]).unwrap());
    let forms = ["anyOf", "oneOf"].into_iter().filter_map(|forms| schema[forms].as_array()).flatten();
    forms.chain(schema.get("items")).chain(named).for_each(|inner| describe(path, inner, document, entries));
}

/// Returns the requests and responses of Assay's own REST API, from its OpenAPI description.
fn rest_api() -> Vec<String> {
    let up = UpServer::start(&golden("qwen2"), &[]);
    let (_, answer) = get(&up.endpoint, "/openapi.json", "localhost");
    let description: Value = serde_json::from_str(answer.split_once("\r\n\r\n").unwrap().1).unwrap();

    let mut entries = Vec::new();
    for (path, methods) in description["paths"].as_object().unwrap() {
        for operation in methods.as_object().unwrap().values() {
            for parameter in operation["parameters"].as_array().into_iter().flatten() {
                let place = parameter["in"].as_str().unwrap();
                entries.push(format!("request {path} {place} {}", parameter["name"].as_str().unwrap()));
            }
            let schema = |message: &Value| message["content"]["application/json"]["schema"].clone();
            describe(&format!("request {path}"), &schema(&operation["requestBody"]), &description, &mut entries);
            for (status, response) in operation["responses"].as_object().unwrap() {
                describe(&format!("response {path} {status}"), &schema(response), &description, &mut entries);
            }
        }
    }
    entries
}

/// Returns the parameters of URLs, and the sides of truncation that bodies name.
fn shared_options() -> Vec<String> {
    let address = read("services/gateway/src/exchange/address.rs");
    let own = address.lines().find(|line| line.starts_with("const OWN_PARAMETERS")).unwrap();
    let parameters =
        reward::RequestOptions::names().iter().map(String::as_str).chain(own.split('"').skip(1).step_by(2));

    let is_side = |name: &&str| reward::RequestOptions::parse_text("truncation", name).is_ok();
    let sides = ["none", "left", "right", "Left", "Right"].into_iter().filter(is_side);
    let parameters = parameters.map(|name| format!("request exchange {name}"));
    parameters.chain(sides.map(|side| format!("request fields {side}"))).collect()
}

#[test]
fn http() {
    let mut entries = [gateway::endpoints(), rest_api(), shared_options()].concat();
    entries.extend(source::common_fields(&read("services/gateway/src/exchange/fields.rs")));
    for (name, text) in
        ["services/gateway/src/exchange", "services/gateway/src/http"].into_iter().flat_map(source::files)
    {
        match name.as_str() {
            // its types are in the description
            "assay" => {}
            "request" | "template" => entries.extend(source::fields("exchange", &text)),
            name => entries.extend(source::fields(name, &text)),
        }
        entries.extend(source::routes_and_headers(&text));
    }
    for file in ["crates/runtime/src/http.rs", "crates/runtime/src/server.rs"] {
        entries.extend(source::routes_and_headers(&read(file)));
    }
    compare("http.txt", entries);
}

// === the other lists ===

#[test]
fn grpc() {
    compare("grpc.txt", grpc::protocols());
}

#[test]
fn metrics() {
    let folders = ["services/gateway/src", "services/shard/src", "crates/runtime/src"];
    compare("metrics.txt", folders.into_iter().flat_map(source::files).flat_map(|(_, text)| source::metrics(&text)));
}

#[test]
fn chart() {
    let text = read("helm/assay/values.yaml");
    let mut path = Vec::new();
    let mut entries = Vec::new();

    for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let Some((name, default)) = line.split_once(':') else { continue };
        // a map is indented by two blanks, and any other value is in the line of its name
        path.truncate((name.len() - name.trim_start().len()) / 2);
        path.push(name.trim_start());
        // versions of images change with releases
        let default = default.rsplit_once(':').filter(|_| name.ends_with(" image")).map_or(default, |(image, _)| image);
        if !default.is_empty() {
            entries.push(format!("{}:{default}", path.join(".")));
        }
    }

    compare("chart.txt", entries);
}

#[test]
fn python() {
    let names = Command::new("python3").arg(repo_root().join("tests/surface/python.py")).output().unwrap();
    assert!(names.status.success(), "{}", String::from_utf8_lossy(&names.stderr));
    compare("python.txt", String::from_utf8(names.stdout).unwrap().lines().map(str::to_owned));
}

#[test]
fn output() {
    compare("output.txt", output::written_entries());
}
