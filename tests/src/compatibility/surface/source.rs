//! Reads names from the source, where the program cannot list them: fields of the HTTP dialects, labels of metrics, and
//! environment variables.

use std::fs;

/// Returns the name and the text of each Rust file below a folder, without tests.
pub(super) fn files(folder: &str) -> Vec<(String, String)> {
    let is_wanted = |path: &str| path.starts_with(folder) && path.ends_with(".rs") && !path.contains("/tests");
    let wanted = tidy::files().into_iter().filter(|(path, _)| is_wanted(path));
    let name = |path: &str| path.trim_end_matches(".rs").rsplit('/').next().unwrap_or_default().to_owned();
    wanted.map(|(path, file)| (name(&path), without_test_module(&fs::read_to_string(file).unwrap()))).collect()
}

fn without_test_module(text: &str) -> String {
    text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default().to_owned()
}

/// Returns the names in quotes that are followed by one of these suffixes.
fn quoted_names<'t>(text: &'t str, suffixes: &[&str]) -> Vec<&'t str> {
    let is_name =
        |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    let parts: Vec<_> = text.split('"').collect();
    let named =
        parts.windows(2).filter(|pair| is_name(pair[0]) && suffixes.iter().any(|suffix| pair[1].starts_with(suffix)));
    named.map(|pair| pair[0]).collect()
}

/// Returns the environment variables that a file names. Each has an underscore.
pub(super) fn variables(text: &str) -> Vec<String> {
    // prefixes of variables, and those that cargo sets for the compiler, are no settings
    let is_setting = |name: &str| !name.ends_with('_') && !name.starts_with("CARGO_");
    let is_variable = |name: &&str| name.contains('_') && *name == name.to_uppercase() && is_setting(name);
    quoted_names(text, &[""]).into_iter().filter(is_variable).map(|name| format!("variable {name}")).collect()
}

// === HTTP ===

/// Returns the rest of each string literal that begins with this text.
fn literals_after<'t>(text: &'t str, start: &str) -> Vec<&'t str> {
    text.split(start).skip(1).filter_map(|rest| rest.split('"').next()).collect()
}

/// Returns the routes that a file adds to a router, all of them for GET requests, and the names of its headers.
pub(super) fn routes_and_headers(text: &str) -> Vec<String> {
    let routes = literals_after(text, ".route(\"").into_iter().map(|path| format!("GET {path}"));
    let headers = literals_after(text, "HeaderName::from_static(\"").into_iter().map(|name| format!("header {name}"));
    routes.chain(headers).collect()
}

/// Returns the fields of the requests and responses that a file declares, and the words that fields accept.
pub(super) fn fields(file: &str, text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    // "request" or "response" inside a type that serde reads or writes, otherwise empty
    let mut kind = "";
    let mut letter_case = "";
    // the serde attributes since the last item or field
    let mut attributes = String::new();

    for line in text.lines() {
        let code = line.trim();
        if let Some(traits) = line.strip_prefix("#[derive(") {
            let kinds = [("Deserialize", "request"), ("Serialize", "response")];
            kind = kinds.into_iter().find(|(name, _)| traits.contains(name)).map_or("", |(_, kind)| kind);
            attributes.clear();
        } else if let Some(attribute) = code.strip_prefix("#[serde(") {
            attributes += attribute;
        } else if line == "}" {
            kind = "";
        } else if line.ends_with('{') && !line.starts_with(' ') {
            kind = if line.contains("struct ") || line.contains("enum ") { kind } else { "" };
            letter_case =
                ["lowercase", "UPPERCASE"].into_iter().find(|case| attributes.contains(case)).unwrap_or_default();
            attributes.clear();
        } else if !kind.is_empty() && line.starts_with(' ') && !code.starts_with(['#', '/', '}']) {
            let names = names(code, letter_case, &attributes);
            entries.extend(names.into_iter().map(|name| format!("{kind} {file} {name}")));
            attributes.clear();
        }
    }
    entries
}

/// Returns all names of a field, or the word of an enum's variant.
fn names(code: &str, letter_case: &str, attributes: &str) -> Vec<String> {
    let attribute = |name: &str| literals_after(attributes, name).into_iter().map(str::to_owned).collect::<Vec<_>>();
    let rust_name = match code.split_once(':') {
        _ if attributes.contains("flatten") || attributes.contains("skip)") => return Vec::new(),
        Some((field, _)) => field.rsplit(' ').next().unwrap().to_owned(),
        None if letter_case == "lowercase" => code.trim_end_matches(',').to_lowercase(),
        None if letter_case == "UPPERCASE" => code.trim_end_matches(',').to_uppercase(),
        None => return Vec::new(),
    };
    let renamed = attribute("rename = \"");
    [if renamed.is_empty() { vec![rust_name] } else { renamed }, attribute("alias = \"")].concat()
}

/// Returns the fields that every request may have, from the table in `fields.rs`.
pub(super) fn common_fields(text: &str) -> Vec<String> {
    let (_, table) = text.split_once("fn named(field").unwrap();
    let arms: Vec<_> = table.split("_ => return None").next().unwrap().split("Self::").collect();
    let mut entries = Vec::new();
    for arm in arms.windows(2) {
        for name in quoted_names(arm[0], &[" |", " =>"]) {
            entries.push(format!("request * {name}"));
            entries.extend(arm[1].starts_with("Anything").then(|| format!("request * {name} with any value")));
        }
    }
    entries
}

// === metrics ===

/// Returns the kind of each metric that a file declares, and the labels that it records.
pub(super) fn metrics(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for declaration in text.split("Metric::").skip(1) {
        let kind = ["counter(", "gauge(", "histogram("].into_iter().find(|kind| declaration.starts_with(kind));
        let name = quoted_names(declaration, &[","]).into_iter().next();
        entries.extend(kind.zip(name).map(|(kind, name)| format!("{name} {}", kind.trim_end_matches('('))));
    }

    let labels_function = text.find("fn labels(").map_or("", |start| &text[start..]);
    for function in text.split("\n}\n") {
        for call in function.split("!(\"assay_").skip(1) {
            let (name, arguments) = call.split(';').next().unwrap().split_once('"').unwrap();
            let labels = match arguments {
                _ if arguments.starts_with(')') => Vec::new(),
                _ if arguments.contains("=>") => quoted_names(arguments, &[" =>"]),
                // the labels are in a variable, or come from a function
                _ if arguments.contains("labels(") => quoted_names(labels_function, &[", "]),
                _ => quoted_names(function, &[", "]),
            };
            let labels = labels.into_iter().filter(|label| !label.starts_with("assay_"));
            entries.extend(labels.map(|label| format!("assay_{name}{{{label}}}")));
        }
    }
    entries
}
