//! Downloads published models for tests.

use std::path::{Path, PathBuf};
use std::time::Duration;

use checkpoint::{Error, HubOptions};

use crate::support::tools::report_skipped;

/// Returns a cache with a model of the public hub. Without access to the hub, reports that the test is skipped.
pub(crate) fn cache_with_public_model(model: &str) -> Option<PathBuf> {
    let cache = Path::new(env!("CARGO_TARGET_TMPDIR")).join("hub");
    let cache_dir = Some(cache.clone());
    let timeout = Duration::from_mins(2);
    let options = HubOptions { cache_dir, timeout, retries: 1, ..HubOptions::default() };
    match checkpoint::locate(model, &options) {
        Ok(_) => Some(cache),
        Err(error @ (Error::Unreachable { .. } | Error::Refused { .. } | Error::NotFound { .. })) => {
            report_skipped(&error.to_string());
            None
        }
        Err(error) => panic!("{error}"),
    }
}
