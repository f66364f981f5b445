//! The URLs of a hub, and the check that decides which hosts receive the token.

use hf_hub::Repo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ureq::http::Uri;

const PUBLIC_HUB: &str = "https://huggingface.co";
/// Hosts of the public hub. A mirror may redirect to them.
const PUBLIC_HOSTS: [&str; 2] = [PUBLIC_HUB, "https://hf.co"];

/// The base URL of a hub.
pub(super) struct Endpoint(String);

// === impl Endpoint ===

impl Endpoint {
    /// Returns the hub at an address, or the public one. `None` if the address is invalid.
    pub(super) fn new(url: Option<&str>) -> Option<Self> {
        let url = url.unwrap_or(PUBLIC_HUB).trim().trim_end_matches('/');
        origin(url).map(|_| Self(url.to_owned()))
    }

    /// Returns the URL of a revision's metadata.
    pub(super) fn revision_url(&self, repo: &Repo) -> String {
        format!("{}/api/{}", self.0, repo.api_url())
    }

    /// Returns the URL of a file.
    pub(super) fn file_url(&self, repo: &Repo, commit: &str, file: &str) -> String {
        format!("{}/{}/resolve/{}/{}", self.0, repo.url(), escape(commit), escape(file))
    }

    /// Returns true if a URL belongs to the hub, and false for storage that it redirects to. Only the hub may receive
    /// the token.
    pub(super) fn is_hub(&self, url: &str) -> bool {
        let requested = origin(url);
        requested.is_some() && PUBLIC_HOSTS.into_iter().chain([self.0.as_str()]).any(|hub| origin(hub) == requested)
    }
}

/// The part of a URL that identifies a server.
#[derive(PartialEq, Eq)]
struct UrlOrigin {
    scheme: String,
    host: String,
    port: u16,
}

/// Returns the origin of a URL. `None` if the URL is invalid, or neither HTTP nor HTTPS.
fn origin(url: &str) -> Option<UrlOrigin> {
    let uri: Uri = url.parse().ok()?;
    let scheme = uri.scheme_str()?.to_owned();
    let default_port = match scheme.as_str() {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    Some(UrlOrigin { scheme, host: uri.host()?.to_ascii_lowercase(), port: uri.port_u16().unwrap_or(default_port) })
}

/// Resolves a `Location` header in the response from `base`.
pub(super) fn resolve_location(base: &str, location: &str) -> String {
    if location.contains("://") {
        return location.to_owned();
    }
    if location.starts_with("//") {
        let scheme = base.split(':').next().unwrap_or_default();
        return format!("{scheme}:{location}");
    }

    let host_start = base.find("://").map_or(0, |scheme_end| scheme_end + 3);
    let path_start = base[host_start..].find('/').map_or(base.len(), |host_length| host_start + host_length);
    let (server, path_and_query) = base.split_at(path_start);
    if location.starts_with('/') {
        return format!("{server}{location}");
    }

    let path = path_and_query.split(['?', '#']).next().unwrap_or_default();
    let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
    format!("{server}{folder}/{location}")
}

/// Escapes the characters of a path that are reserved in URLs.
fn escape(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~').remove(b'/');
    utf8_percent_encode(text, RESERVED).to_string()
}

#[cfg(test)]
mod tests {
    use hf_hub::RepoType;

    use super::*;

    #[test]
    fn only_the_hub_itself_may_see_the_token() {
        let mirror = Endpoint::new(Some(" http://Mirror.lab:8080/hub/ ")).unwrap();
        for hub in ["http://mirror.lab:8080/x", "https://huggingface.co/x", "https://hf.co:443/x"] {
            assert!(mirror.is_hub(hub), "{hub}");
        }
        for other in [
            "http://mirror.lab/x",
            "https://mirror.lab:8080/x",
            "http://huggingface.co/x",
            "https://cdn.huggingface.co/x",
            "https://huggingface.co.evil.example/x",
            "http://mirror.lab:8080@evil.example/x",
            "/x",
        ] {
            assert!(!mirror.is_hub(other), "{other}");
        }
        for invalid in ["no address", "huggingface.co", "ftp://a", ""] {
            assert!(Endpoint::new(Some(invalid)).is_none(), "{invalid}");
        }
    }

    #[test]
    fn names_are_escaped() {
        let hub = Endpoint::new(None).unwrap();
        assert_eq!(
            hub.file_url(&Repo::dataset("o/d".to_owned()), "c1", "a b/50%#?é.jsonl"),
            "https://huggingface.co/datasets/o/d/resolve/c1/a%20b/50%25%23%3F%C3%A9.jsonl"
        );
        assert_eq!(
            hub.revision_url(&Repo::with_revision("o/m".to_owned(), RepoType::Model, "refs/pr/1".to_owned())),
            "https://huggingface.co/api/models/o/m/revision/refs%2Fpr%2F1"
        );
    }

    #[test]
    fn a_location_may_be_relative() {
        let base = "https://a.example:1/b/c?d=/e";
        assert_eq!(resolve_location(base, "http://x/y"), "http://x/y");
        assert_eq!(resolve_location(base, "//x/y"), "https://x/y");
        assert_eq!(resolve_location(base, "/y?z"), "https://a.example:1/y?z");
        assert_eq!(resolve_location(base, "y"), "https://a.example:1/b/y");
        assert_eq!(resolve_location("https://a.example", "y"), "https://a.example/y");
    }
}
