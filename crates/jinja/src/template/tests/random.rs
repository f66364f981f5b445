//! Compares random templates with Python's Jinja. `tests-data/jinja_cases.py` generates them.

use std::process::Command;

use serde_json::Value as Json;

use super::skip;
use crate::{CompileError, CompileOptions, RenderError, Template};

const WITH_PACKAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/python.sh");

/// Compiles the template of a case, and renders it with the variables of the case.
fn run_case(case: &Json) -> Result<Result<String, RenderError>, CompileError> {
    let variable_names = case["variables"].as_object().unwrap().keys().cloned().collect();
    let options = CompileOptions { variable_names, ..CompileOptions::default() };
    let template = Template::compile(case["template"].as_str().unwrap(), &options)?;
    Ok(template.render(&case["variables"]))
}

/// Both sides must give the same text, or the same message of `raise_exception`, or both must fail. Fewer than one
/// template in a hundred may be refused although Python renders it.
#[test]
fn random_templates_are_rendered_as_jinja_renders_them() {
    if !Command::new(WITH_PACKAGES).args(["base", "true"]).status().unwrap().success() {
        return skip("jinja2 cannot be installed");
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests-data/jinja_cases.py");
    let count = fuzz::by_depth(500, 10_000);
    let mut python = Command::new(WITH_PACKAGES);
    let output = python.args(["base", "python", script, "1", &count.to_string()]).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

    let mut cases = 0;
    let mut refused = 0;
    for line in output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()) {
        let case: Json = serde_json::from_slice(line).unwrap();
        let result = run_case(&case);
        cases += 1;
        match (&result, case["text"].as_str(), case["raised"].as_str()) {
            (Ok(Ok(text)), Some(expected), _) if text == expected => {}
            (Ok(Err(RenderError::Raised(message))), _, Some(expected)) if message == expected => {}
            (Ok(Err(_)) | Err(_), None, None) => {}
            (Err(_), _, _) => refused += 1,
            _ => panic!("{case}\ngives {result:?}"),
        }
    }

    println!("{cases} templates, {refused} refused");
    assert!(cases * 10 > count * 9 && refused * 100 < cases, "{cases} cases, {refused} refused");
}
