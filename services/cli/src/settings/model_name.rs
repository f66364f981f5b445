//! The name under which clients find a model, if the settings give none.

use std::path::PathBuf;

/// Returns the default name of a model: the last part of its path. A symbolic link keeps its own name, whatever its
/// target.
pub(super) fn default_name(model: &str) -> String {
    let path = std::path::absolute(model).unwrap_or_else(|_| PathBuf::from(model));
    // A path that ends in `..` has no file name.
    let path = if path.file_name().is_none() { path.canonicalize().unwrap_or(path) } else { path };

    path.file_name().map_or_else(|| model.to_owned(), |name| name.to_string_lossy().into_owned())
}
