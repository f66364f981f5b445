//! The HTTP client for the hub: timeouts, redirects, retries, and a token that is sent to the hub only.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde::Deserialize;
use ureq::http::Response;
use ureq::http::header::HeaderValue;
use ureq::tls::TlsConfig;
use ureq::typestate::WithoutBody;
use ureq::{Agent, Body, RequestBuilder};

use super::certificates;
use super::endpoint::{Endpoint, resolve_location};
use super::failure::{FetchFailure, HubErrorResponse, header};
use super::{HubOptions, Repository};
use crate::Error;

/// Maximum number of connections of a download, as in huggingface_hub.
pub(super) const MAX_CONNECTIONS: usize = 8;
/// Timeout for metadata if there is a cached copy to fall back to.
const FALLBACK_METADATA_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_REDIRECTS: usize = 20;

/// The delay before the first retry. It doubles with each further one.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF_DOUBLINGS: u32 = 6;
/// Number of bytes that count as progress and reset the number of failures.
const MIN_PROGRESS_BYTES: u64 = 1 << 20;

/// A client for one repository of the hub.
pub(super) struct HubClient<'a> {
    pub(super) repository: &'a Repository,
    pub(super) options: &'a HubOptions,
    /// True if there is a cached copy to fall back to: requests for metadata are then not retried.
    has_fallback: bool,
    endpoint: Endpoint,
    authorization: Option<HeaderValue>,
    /// True once the hub has refused the token of [`HubOptions::token_file`].
    has_login_expired: AtomicBool,
    agent: Agent,
}

/// A revision's metadata.
#[derive(Deserialize)]
pub(super) struct RevisionInfo {
    #[serde(rename = "sha")]
    pub(super) commit: String,
    #[serde(rename = "siblings")]
    files: Vec<Sibling>,
}

/// The hub's term for a file of a repository.
#[derive(Deserialize)]
struct Sibling {
    #[serde(rename = "rfilename")]
    name: String,
}

// === impl RevisionInfo ===

impl RevisionInfo {
    pub(super) fn file_names(&self) -> Vec<String> {
        self.files.iter().map(|file| file.name.clone()).collect()
    }
}

// === impl HubClient ===

impl<'a> HubClient<'a> {
    pub(super) fn new(repository: &'a Repository, options: &'a HubOptions, has_fallback: bool) -> Result<Self, Error> {
        let url = options.endpoint.as_deref();
        let endpoint = Endpoint::new(url).ok_or_else(|| Error::Endpoint(url.unwrap_or_default().to_owned()))?;
        let roots =
            certificates::roots().map_err(|reason| Error::Untrusted { repo: repository.name.clone(), reason })?;
        let authorization = match &options.token {
            Some(token) => Some(HeaderValue::try_from(format!("Bearer {token}")).map_err(|_| Error::Token)?),
            None => None,
        };

        let agent = Agent::config_builder()
            .tls_config(TlsConfig::builder().root_certs(roots).build())
            .max_redirects(0)
            .max_idle_connections(2 * MAX_CONNECTIONS)
            .max_idle_connections_per_host(MAX_CONNECTIONS)
            .http_status_as_error(false)
            .user_agent(concat!("assay/", env!("CARGO_PKG_VERSION")))
            .build()
            .into();
        Ok(Self {
            repository,
            options,
            has_fallback,
            endpoint,
            authorization,
            has_login_expired: AtomicBool::new(false),
            agent,
        })
    }

    /// Requests the revision's commit and the names of its files.
    pub(super) fn revision_info(&self) -> Result<RevisionInfo, Error> {
        let url = self.endpoint.revision_url(&self.repository.id);
        self.retry_metadata("the list of files", || {
            let response = self.get(&url, None, self.metadata_timeout())?;
            Ok(response.into_body().read_json()?)
        })
    }

    /// Returns the URL of a file of a commit.
    pub(super) fn file_url(&self, commit: &str, file: &str) -> String {
        self.endpoint.file_url(&self.repository.id, commit, file)
    }

    /// Requests a file's metadata: the hub's own response, before a redirect to its storage. The request is that of
    /// `huggingface_hub`, because mirrors may name the hash only in responses to `HEAD`.
    pub(super) fn head(&self, url: &str) -> Result<Response<Body>, FetchFailure> {
        let should_follow = |response: &Response<Body>, target: &str| {
            header(response, "x-linked-etag").is_none() && self.endpoint.is_hub(target)
        };
        self.send_with_redirects(url, |url| self.agent.head(url), self.metadata_timeout(), should_follow)
    }

    /// Requests a file's content, or a range of it, and follows redirects to its storage.
    pub(super) fn get(
        &self,
        url: &str,
        range: Option<&str>,
        timeout: Duration,
    ) -> Result<Response<Body>, FetchFailure> {
        let build_request = |url: &str| match range {
            Some(range) => self.agent.get(url).header("Range", range),
            None => self.agent.get(url),
        };
        self.send_with_redirects(url, build_request, timeout, |_, _| true)
    }

    /// Sends a request, and follows each redirect for whose response and target `should_follow` returns true.
    fn send_with_redirects(
        &self,
        url: &str,
        build_request: impl Fn(&str) -> RequestBuilder<WithoutBody>,
        timeout: Duration,
        should_follow: impl Fn(&Response<Body>, &str) -> bool,
    ) -> Result<Response<Body>, FetchFailure> {
        let mut url = url.to_owned();
        for _ in 0..MAX_REDIRECTS {
            let authorization = self.authorization_for(&url);
            let uses_login = authorization.is_some() && self.options.token_file.is_some();
            let response = match Self::send(build_request(&url), authorization, timeout) {
                // The hub refuses an expired token even for public repositories.
                Err(failure) if uses_login && failure.is_unauthorized() => {
                    tracing::info!("the hub refuses the token of `hf auth login`: continuing without it");
                    self.has_login_expired.store(true, Ordering::Relaxed);
                    continue;
                }
                response => response?,
            };
            match redirect_target(&response, &url) {
                Some(target) if should_follow(&response, &target) => url = target,
                _ => return Ok(response),
            }
        }
        Err(FetchFailure::Protocol("too many redirects".to_owned()))
    }

    fn authorization_for(&self, url: &str) -> Option<&HeaderValue> {
        if !self.endpoint.is_hub(url) || self.has_login_expired.load(Ordering::Relaxed) {
            return None;
        }
        self.authorization.as_ref()
    }

    /// Sends one request. Compression is disabled, because sizes and ranges count bytes of the file.
    fn send(
        request: RequestBuilder<WithoutBody>,
        authorization: Option<&HeaderValue>,
        timeout: Duration,
    ) -> Result<Response<Body>, FetchFailure> {
        let mut request = request.header("Accept-Encoding", "identity");
        if let Some(authorization) = authorization {
            request = request.header("Authorization", authorization);
        }

        let response = request
            .config()
            .timeout_resolve(Some(timeout))
            .timeout_connect(Some(timeout))
            .timeout_send_request(Some(timeout))
            .timeout_recv_response(Some(timeout))
            .timeout_per_read(Some(timeout))
            .build()
            .call()?;
        if response.status().as_u16() >= 400 {
            return Err(FetchFailure::Status(HubErrorResponse::new(&response)));
        }
        Ok(response)
    }

    pub(super) fn metadata_timeout(&self) -> Duration {
        match self.options.metadata_timeout {
            Some(timeout) => timeout,
            None if self.has_fallback => self.options.timeout.min(FALLBACK_METADATA_TIMEOUT),
            None => self.options.timeout,
        }
    }

    /// Runs a request for metadata. It is retried only if there is no cached copy to fall back to.
    pub(super) fn retry_metadata<T>(
        &self,
        resource: &str,
        attempt: impl Fn() -> Result<T, FetchFailure>,
    ) -> Result<T, Error> {
        if self.has_fallback {
            attempt().map_err(|failure| self.to_error(resource, failure))
        } else {
            self.retry(resource, || 0, attempt)
        }
    }

    /// Retries an attempt while its failure is transient. Only retries without progress count towards the limit.
    pub(super) fn retry<T>(
        &self,
        resource: &str,
        received_bytes: impl Fn() -> u64,
        attempt: impl Fn() -> Result<T, FetchFailure>,
    ) -> Result<T, Error> {
        let mut failures = 0;
        loop {
            let bytes_before = received_bytes();
            let failure = match attempt() {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };

            if received_bytes() >= bytes_before.saturating_add(MIN_PROGRESS_BYTES) {
                failures = 0;
            }
            if !failure.is_transient() || failures >= self.options.retries {
                return Err(self.to_error(resource, failure));
            }

            let delay = match failure.retry_delay() {
                // One second is added, because the hub counts in whole seconds.
                Some(demanded) => demanded + Duration::from_secs(1),
                None => INITIAL_BACKOFF * 2_u32.pow(failures.min(MAX_BACKOFF_DOUBLINGS)),
            };
            let repo = &self.repository.name;
            tracing::warn!("{resource} of {repo}: {failure}: trying again in {} s", delay.as_secs_f32());
            std::thread::sleep(delay);
            failures += 1;
        }
    }

    fn to_error(&self, resource: &str, failure: FetchFailure) -> Error {
        if failure.is_unauthorized()
            && self.has_login_expired.load(Ordering::Relaxed)
            && let Some(file) = &self.options.token_file
        {
            return Error::LoginExpired { repo: self.repository.name.clone(), file: file.clone() };
        }
        failure.into_error(resource, self.repository, self.authorization.is_some())
    }
}

/// Returns the URL to which the response from `url` redirects.
pub(super) fn redirect_target(response: &Response<Body>, url: &str) -> Option<String> {
    if !response.status().is_redirection() {
        return None;
    }
    Some(resolve_location(url, header(response, "location")?))
}
