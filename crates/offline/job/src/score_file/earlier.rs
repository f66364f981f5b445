//! Finds the files that earlier runs have left for an output.

use std::fs;
use std::path::{self, Path, PathBuf};

use records::Writer;

use super::header::ScoreHeader;
use super::manifest::{ScoreManifest, manifest_path};
use crate::part::InputPart;
use crate::store::{read_sidecar, sidecar_path};

/// Returns the path of the lines of an output: its own, or that of a temporary file.
pub(super) fn store_path(path: &Path, with_input: bool) -> PathBuf {
    let is_pipe_or_device = fs::metadata(path).is_ok_and(|metadata| !metadata.is_file());
    // earlier releases write lines under the name of a table: their run is continued there, and then converted
    let has_interrupted_lines = records::is_table_name(path) && path.is_file() && sidecar_path(path).exists();
    let writes_directly = is_pipe_or_device || has_interrupted_lines || (Writer::is_plain(path) && !with_input);
    if writes_directly { path.to_owned() } else { path.with_added_extension("answers") }
}

/// Returns the hashes of the input files with which the job of an output has begun; none for a new job.
///
/// A whole file belongs to a job until it is finished. A part must also fit the finished parts in its folder.
pub fn earlier_inputs(path: &Path, with_input: bool, part: Option<InputPart>) -> Vec<String> {
    let headers = match part {
        Some(part) => headers_of_parts(path, part.count),
        None => Vec::from_iter(interrupted_header(&store_path(path, with_input))),
    };
    headers.into_iter().flat_map(|header| header.input_hashes).collect()
}

fn interrupted_header(store: &Path) -> Option<ScoreHeader> {
    let has_lines = fs::metadata(store).is_ok_and(|metadata| metadata.len() > 0);
    if has_lines { read_sidecar(store) } else { None }
}

/// Returns the headers of the files beside `path` that are one of `count` parts. A removed file's record does not count.
fn headers_of_parts(path: &Path, count: u32) -> Vec<ScoreHeader> {
    let Ok(entries) = path::absolute(path).and_then(|path| path.with_file_name("").read_dir()) else {
        return Vec::new();
    };

    let mut headers = Vec::new();
    for file in entries.flatten().map(|entry| entry.path()) {
        headers.extend(read_sidecar(&file).or_else(|| Some(ScoreManifest::read_file(&manifest_path(&file))?.header)));
    }
    headers.retain(|header| header.part.is_some_and(|part| part.count == count));
    headers
}
