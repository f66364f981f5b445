//! A file on the hub: its hash, its size, and the URL of its content.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use ureq::Body;
use ureq::http::Response;

use super::client::{HubClient, redirect_target};
use super::failure::{FetchFailure, header};
use super::is_safe_name;

/// A file's metadata from the hub.
pub(super) struct RemoteFile {
    pub(super) name: String,
    /// The hash of the content, and the name of its blob in the cache.
    pub(super) etag: String,
    pub(super) size: u64,
    url: String,
    /// The target of the hub's redirect. Requests to it do not count towards the hub's rate limit.
    storage_url: Option<String>,
    is_storage_url_expired: AtomicBool,
}

impl RemoteFile {
    /// Requests a file's hash and size.
    pub(super) fn request(client: &HubClient<'_>, commit: &str, name: &str) -> Result<Self, FetchFailure> {
        let invalid = |reason: &str| FetchFailure::Protocol(reason.to_owned());
        let url = client.file_url(commit, name);
        let response = client.head(&url)?;

        // In a redirect, the headers `x-linked-*` describe the file, and the usual ones the redirect itself.
        let etag = header(&response, "x-linked-etag").or(header(&response, "etag"));
        let etag = etag.ok_or_else(|| invalid("the response has no etag"))?;
        let etag = etag.trim_start_matches("W/").replace('"', "");
        if !is_safe_name(&etag) {
            return Err(invalid("the etag of the response is not a valid file name"));
        }

        let size = match header(&response, "x-linked-size").and_then(|size| size.parse().ok()) {
            Some(size) => Some(size),
            None if response.status().is_redirection() => {
                total_size(&client.get(&url, Some("bytes=0-0"), client.metadata_timeout())?)
            }
            None => total_size(&response),
        };
        let size = size.ok_or_else(|| invalid("the response does not state the file size"))?;

        let storage_url = redirect_target(&response, &url);
        Ok(Self { name: name.to_owned(), etag, size, url, storage_url, is_storage_url_expired: AtomicBool::new(false) })
    }

    /// Requests a range of the content, which must not be empty.
    pub(super) fn request_range(
        &self,
        client: &HubClient<'_>,
        range: &Range<u64>,
    ) -> Result<Response<Body>, FetchFailure> {
        let Range { start, end } = *range;
        let range = if end == self.size { format!("bytes={start}-") } else { format!("bytes={start}-{}", end - 1) };

        if let Some(url) = &self.storage_url
            && !self.is_storage_url_expired.load(Ordering::Relaxed)
        {
            match client.get(url, Some(&range), client.options.timeout) {
                Err(failure) if !failure.is_transient() => self.is_storage_url_expired.store(true, Ordering::Relaxed),
                result => return result,
            }
        }
        client.get(&self.url, Some(&range), client.options.timeout)
    }
}

/// Returns the size of the whole file, also if the response has only a range of it.
fn total_size(response: &Response<Body>) -> Option<u64> {
    match header(response, "content-range") {
        Some(range) => range.rsplit('/').next()?.parse().ok(),
        None => header(response, "content-length")?.parse().ok(),
    }
}
