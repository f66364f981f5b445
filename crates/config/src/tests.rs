//! Valid settings, and the error messages for invalid ones.

use std::fs;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{BytesText, DurationText, load};

#[derive(Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
struct Settings {
    listen: String,
    limits: SampleLimits,
    nodes: Vec<SampleNode>,
}

#[derive(Debug, Clone, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields, default)]
struct SampleLimits {
    #[serde(with = "DurationText")]
    patience: Duration,
    #[serde(with = "DurationText", skip_serializing_if = "Option::is_none")]
    drain: Option<Duration>,
    #[serde(with = "BytesText")]
    message: usize,
    #[serde(with = "BytesText")]
    window: u32,
}

#[derive(Debug, PartialEq, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct SampleNode {
    name: String,
}

impl Default for Settings {
    fn default() -> Self {
        Self { listen: "127.0.0.1:8080".to_owned(), limits: SampleLimits::default(), nodes: Vec::new() }
    }
}

impl Default for SampleLimits {
    fn default() -> Self {
        Self { patience: Duration::from_secs(2), drain: None, message: 4 << 20, window: 1 << 16 }
    }
}

fn read(text: &str) -> Result<Settings, String> {
    let folder = TempDir::new().unwrap();
    let path = folder.path().join("assay.toml");
    fs::write(&path, text).unwrap();
    load(&path).map_err(|error| error.to_string().replace(folder.path().to_str().unwrap(), ""))
}

#[track_caller]
fn assert_refused(text: &str, expected: &str) {
    assert_eq!(read(text).unwrap_err(), expected);
}

#[test]
fn omitted_settings_keep_their_defaults() {
    assert_eq!(read("").unwrap(), Settings::default());
    let settings =
        read("[limits]\npatience = '250ms'\ndrain = '1m 30s'\nmessage = '512KiB'\nwindow = '1.5MB'").unwrap();
    let expected = SampleLimits {
        patience: Duration::from_millis(250),
        drain: Some(Duration::from_secs(90)),
        message: 512 << 10,
        window: 1_500_000,
    };
    assert_eq!(settings.limits, expected);
}

#[test]
fn invalid_settings_are_named_with_file_line_and_key() {
    assert_refused(
        "listen = 'x'\nport = 1\n",
        "/assay.toml:2: port: unknown field `port`, expected one of `listen`, `limits`, `nodes`",
    );
    assert_refused("\n\nlisten = 1\n", "/assay.toml:3: listen: invalid type: integer `1`, expected a string");
    assert_refused(
        "[[nodes]]\nname = 'a'\n[[nodes]]\nnme = 'b'\n",
        "/assay.toml:4: nodes[1].nme: unknown field `nme`, expected `name`",
    );
    assert_refused("[[nodes]]\nname = 'a'\n\n[[nodes]]\n", "/assay.toml:4: nodes[1]: missing field `name`");
}

#[test]
fn invalid_toml_is_refused() {
    assert_refused("listen = 'a'\nlisten = 'b'\n", "/assay.toml:2: duplicate key");
    assert!(read("[limits]\nlisten =\n").unwrap_err().starts_with("/assay.toml:2: "));
}

#[test]
fn durations_and_sizes_require_a_unit() {
    let duration = "is not a duration such as \"2s\" or \"250ms\"";
    for invalid in ["2", "2x", "-2s", ""] {
        assert_refused(
            &format!("[limits]\npatience = '{invalid}'"),
            &format!("/assay.toml:2: limits.patience: {invalid:?} {duration}"),
        );
    }

    let size = "is not a size such as \"4MiB\" or \"512KiB\"";
    for invalid in ["4", "4M", "4 apples", "-4MiB", ""] {
        assert_refused(
            &format!("[limits]\nmessage = '{invalid}'"),
            &format!("/assay.toml:2: limits.message: {invalid:?} {size}"),
        );
    }

    assert_refused("[limits]\nwindow = '4GiB'", "/assay.toml:2: limits.window: 4GiB is too large");
    assert_refused(
        "[limits]\npatience = 2",
        "/assay.toml:2: limits.patience: invalid type: integer `2`, expected a string",
    );
}

#[test]
fn durations_and_sizes_round_trip() {
    let limits = SampleLimits {
        patience: Duration::from_millis(1250),
        drain: Some(Duration::from_secs(3600)),
        message: (4 << 20) + 1,
        window: 1 << 20,
    };
    let json = serde_json::to_value(&limits).unwrap();
    assert_eq!(json["message"], "4194305B");
    assert_eq!(json["window"], "1MiB");
    assert_eq!(serde_json::from_value::<SampleLimits>(json).unwrap(), limits);
}

#[test]
fn a_file_that_is_not_there_is_named() {
    let error = load::<Settings>("/nowhere/assay.toml".as_ref()).unwrap_err();
    assert_eq!(error.to_string(), "/nowhere/assay.toml: No such file or directory (os error 2)");
}
