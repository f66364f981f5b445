//! Runs the program under test: the real binary, built once for each test run, with a clean environment.

use std::fmt::Write as _;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use tests::{golden, repo_root};

/// The result of a command.
pub(crate) struct CommandOutput {
    pub(crate) status: Option<i32>,
    pub(crate) stdout: String,
    pub(crate) stderr: String,
}

/// The result of `assay score`.
pub(crate) struct ScoreOutput {
    pub(crate) call: CommandOutput,
    /// The parsed lines of the output.
    pub(crate) lines: Vec<Value>,
    /// The contents of `--stats`; null if there are none.
    pub(crate) stats: Value,
    /// The path of the input.
    pub(crate) input: String,
}

/// Prefixes of the variables that cargo sets for a test.
const PACKAGE_VARIABLE_PREFIXES: [&str; 3] = ["CARGO_MANIFEST_", "CARGO_PKG_", "CARGO_BIN_"];

/// Returns the path of the binary. scripts/test.sh has built it before. A test that is started without it builds it.
#[expect(clippy::disallowed_methods, reason = "scripts/test.sh sets this variable")]
pub(crate) fn binary() -> &'static Path {
    static BINARY: OnceLock<PathBuf> = OnceLock::new();
    BINARY.get_or_init(|| match std::env::var_os("ASSAY_TESTED") {
        Some(path) => path.into(),
        None => build_binary(),
    })
}

/// Builds the binary and returns its path.
fn build_binary() -> PathBuf {
    let mut script = Command::new(repo_root().join("scripts/binary.sh"));
    script.current_dir(repo_root()).stderr(Stdio::inherit());

    // variables about the test's own package would make build scripts run again
    for (name, _) in std::env::vars_os() {
        let is_about_package = |name: &str| PACKAGE_VARIABLE_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
        if name.to_str().is_some_and(is_about_package) {
            script.env_remove(name);
        }
    }

    let build = script.output().unwrap();
    assert!(build.status.success(), "the binary does not build");
    String::from_utf8(build.stdout).unwrap().trim_end().into()
}

/// Returns a command that runs the binary with these arguments, without this process's environment and without GPUs.
pub(crate) fn command(arguments: &[&str]) -> Command {
    command_with_binary(binary(), arguments)
}

/// Returns another build of the binary, from which an upgrade starts: `make test-upgrade`.
#[expect(clippy::disallowed_methods, reason = "developers configure the tests with environment variables")]
pub(crate) fn previous_binary() -> Option<PathBuf> {
    std::env::var_os("ASSAY_BEFORE").map(PathBuf::from)
}

/// Does the same as [`command`] with another binary.
pub(crate) fn command_with_binary(binary: &Path, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary);
    command.args(arguments).env_clear().stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    if cfg!(feature = "cuda") {
        command.env("LD_LIBRARY_PATH", no_driver());
    }
    command
}

/// Returns a folder with invalid files in place of NVIDIA's driver.
fn no_driver() -> &'static Path {
    static FOLDER: OnceLock<PathBuf> = OnceLock::new();
    FOLDER.get_or_init(|| {
        let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("no-driver");
        std::fs::create_dir_all(&folder).unwrap();
        ["libcuda.so", "libcuda.so.1"].iter().for_each(|name| std::fs::write(folder.join(name), "").unwrap());
        folder
    })
}

/// Runs the binary with this input until it ends.
pub(crate) fn assay(arguments: &[&str], input: &[u8]) -> CommandOutput {
    let mut child = command(arguments).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    let output = std::thread::scope(|scope| {
        // the program may end without reading all of it
        scope.spawn(move || drop(stdin.write_all(input)));
        child.wait_with_output().unwrap()
    });

    let text = |bytes| String::from_utf8(bytes).unwrap();
    let call = CommandOutput { status: output.status.code(), stdout: text(output.stdout), stderr: text(output.stderr) };
    assert!(!call.stderr.contains("panicked"), "{}", call.stderr);
    call
}

/// Waits until a condition is true.
#[track_caller]
pub(crate) fn wait_until(description: &str, timeout: Duration, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < timeout, "not within {timeout:?}: {description}");
        // long waits ask less often
        std::thread::sleep((start.elapsed() / 100).max(Duration::from_millis(2)));
    }
}

/// Scores a file with this content.
pub(crate) fn score(model: &Path, flags: &[&str], input: impl AsRef<[u8]>) -> ScoreOutput {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let file = path("input.jsonl");
    let stats = path("stats.json");
    std::fs::write(&file, input).unwrap();

    let mut arguments = vec!["score", "--model", model.to_str().unwrap(), "--input", &file, "--stats", &stats];
    arguments.extend_from_slice(flags);
    let call = assay(&arguments, b"");

    let lines = call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    // the file is empty if the model could not be loaded
    let stats = std::fs::read(stats).ok().filter(|text| !text.is_empty());
    let stats = stats.map_or(Value::Null, |text| serde_json::from_slice(&text).unwrap());
    ScoreOutput { call, lines, stats, input: file }
}

/// Returns the rows of a golden checkpoint's `expected.json`.
pub(crate) fn golden_rows(name: &str) -> Vec<Value> {
    serde_json::from_slice(&std::fs::read(golden(name).join("expected.json")).unwrap()).unwrap()
}

/// Returns the token ids of a row of `expected.json`.
pub(crate) fn token_ids(row: &Value) -> Vec<u32> {
    serde_json::from_value(row["input_ids"].clone()).unwrap()
}

/// Formats values as JSON lines.
pub(crate) fn jsonl(lines: impl IntoIterator<Item = Value>) -> String {
    lines.into_iter().fold(String::new(), |mut text, line| {
        writeln!(text, "{line}").unwrap();
        text
    })
}

/// Returns the golden conversations as numbered lines of messages.
pub(crate) fn messages(rows: &[Value]) -> String {
    jsonl(rows.iter().enumerate().map(|(id, row)| json!({ "id": id, "messages": row["messages"] })))
}

// === impl ScoreOutput ===

impl ScoreOutput {
    /// Returns the scores of all conversations, in order.
    pub(crate) fn scores(&self) -> Vec<Option<f32>> {
        let scores = |line: &Value| line["scores"].as_array().unwrap().clone();
        self.lines.iter().flat_map(scores).map(|score| score.as_f64().map(|score| score as f32)).collect()
    }

    /// Returns the scores of all conversations. Panics if one has none.
    #[track_caller]
    pub(crate) fn all_scores(&self) -> Vec<f32> {
        assert_eq!(self.call.status, Some(0), "{}{}", self.call.stderr, self.call.stdout);
        self.scores().into_iter().map(Option::unwrap).collect()
    }
}
