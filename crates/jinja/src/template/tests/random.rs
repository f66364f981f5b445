//! Compares random templates with Python's Jinja. `tests-data/jinja_cases.py` generates them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde_json::Value as Json;

use super::skip;
use crate::{CompileError, CompileOptions, RenderError, Template};

fn has_jinja2(python: &Path) -> bool {
    let status = Command::new(python).args(["-c", "import jinja2"]).stderr(Stdio::null()).status();
    status.is_ok_and(|status| status.success())
}

/// Returns a Python interpreter with jinja2: the installed one, or a new virtual environment.
fn python_with_jinja2() -> Option<PathBuf> {
    let system_python = PathBuf::from("python3");
    if has_jinja2(&system_python) {
        return Some(system_python);
    }

    let venv = PathBuf::from(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/jinja2"));
    fs::create_dir_all(&venv).unwrap();
    // another run of the tests may be installing it
    let lock = File::create(venv.with_extension("lock")).unwrap();
    lock.lock().unwrap();

    let venv_python = venv.join("bin/python");
    if !has_jinja2(&venv_python) {
        Command::new(&system_python).args(["-m", "venv"]).arg(&venv).status().ok()?;
        Command::new(&venv_python).args(["-m", "pip", "install", "--quiet", "jinja2==3.1.6"]).status().ok()?;
    }
    has_jinja2(&venv_python).then_some(venv_python)
}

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
    let Some(python) = python_with_jinja2() else {
        return skip("there is no python3 with jinja2 to compare templates with");
    };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests-data/jinja_cases.py");
    let count = fuzz::by_depth(500, 10_000);
    let output = Command::new(python).args([script, "1", &count.to_string()]).output().unwrap();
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
