//! The HTTP client for the hub: timeouts, redirects, retries, and a token that is sent to the hub only.

use std::time::Duration;

use serde::Deserialize;
use ureq::http::Response;
use ureq::http::header::HeaderValue;
use ureq::tls::TlsConfig;
use ureq::typestate::WithoutBody;
use ureq::{Agent, Body, RequestBuilder};

use super::address::{Endpoint, join};
use super::certificates;
use super::failure::{FetchFailure, HubErrorResponse, header};
use super::{HubOptions, Repository};
use crate::Error;

const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// Timeout for metadata if there is a cached copy to fall back to.
const SHORT_PATIENCE: Duration = Duration::from_secs(10);
/// Number of bytes that count as progress and reset the number of failures.
const PROGRESS: u64 = 1 << 20;
const MAX_HOPS: usize = 20;

/// A client for one repository of the hub.
pub(super) struct HubClient<'a> {
    pub(super) repository: &'a Repository,
    pub(super) options: &'a HubOptions,
    /// True if there is a cached copy to fall back to: requests for metadata are then not retried.
    has_fallback: bool,
    endpoint: Endpoint,
    authorization: Option<HeaderValue>,
    agent: Agent,
}

/// A revision's metadata.
#[derive(Deserialize)]
pub(super) struct Revision {
    /// The commit.
    pub(super) sha: String,
    siblings: Vec<Sibling>,
}

#[derive(Deserialize)]
struct Sibling {
    rfilename: String,
}

// === impl Revision ===

impl Revision {
    /// Returns the names of all files.
    pub(super) fn names(&self) -> Vec<String> {
        self.siblings.iter().map(|file| file.rfilename.clone()).collect()
    }
}

// === impl HubClient ===

impl<'a> HubClient<'a> {
    pub(super) fn new(repository: &'a Repository, options: &'a HubOptions, has_fallback: bool) -> Result<Self, Error> {
        let address = options.endpoint.as_deref();
        let endpoint = Endpoint::new(address).ok_or_else(|| Error::Endpoint(address.unwrap_or_default().to_owned()))?;
        let authorization = options.token.as_ref().map(|token| HeaderValue::try_from(format!("Bearer {token}")));
        let roots = certificates::roots();
        let roots = roots.map_err(|reason| Error::Untrusted { repo: repository.name.clone(), reason })?;
        let agent = Agent::config_builder()
            .tls_config(TlsConfig::builder().root_certs(roots).build())
            .max_redirects(0)
            .http_status_as_error(false)
            .user_agent(concat!("assay/", env!("CARGO_PKG_VERSION")))
            .build()
            .into();
        let authorization = authorization.transpose().map_err(|_| Error::Token)?;
        Ok(Self { repository, options, has_fallback, endpoint, authorization, agent })
    }

    /// Requests the revision's commit and the names of its files.
    pub(super) fn revision(&self) -> Result<Revision, Error> {
        let address = self.endpoint.revision(&self.repository.repo);
        self.request_metadata("the list of files", || {
            Ok(self.follow(&address, None, self.patience())?.into_body().read_json::<Revision>()?)
        })
    }

    /// Returns the URL of a file of a commit.
    pub(super) fn file(&self, commit: &str, file: &str) -> String {
        self.endpoint.file(&self.repository.repo, commit, file)
    }

    /// Requests a file's metadata: the hub's own response, before a redirect to its storage. The request is that of
    /// `huggingface_hub`, because mirrors may name the hash only in responses to `HEAD`.
    pub(super) fn describe(&self, address: &str) -> Result<Response<Body>, FetchFailure> {
        let ends = |response: &Response<Body>, next: &str| {
            header(response, "x-linked-etag").is_some() || !self.endpoint.is_hub(next)
        };
        self.walk(address, |address| self.agent.head(address), self.patience(), ends)
    }

    /// Requests a file's content, or a range of it, and follows redirects to its storage.
    pub(super) fn follow(
        &self,
        address: &str,
        range: Option<&str>,
        patience: Duration,
    ) -> Result<Response<Body>, FetchFailure> {
        let get = |address: &str| match range {
            Some(range) => self.agent.get(address).header("Range", range),
            None => self.agent.get(address),
        };
        self.walk(address, get, patience, |_, _| false)
    }

    /// Follows redirects until `ends` returns true for a response and its target.
    fn walk(
        &self,
        address: &str,
        request: impl Fn(&str) -> RequestBuilder<WithoutBody>,
        patience: Duration,
        ends: impl Fn(&Response<Body>, &str) -> bool,
    ) -> Result<Response<Body>, FetchFailure> {
        let mut address = address.to_owned();
        for _ in 0..MAX_HOPS {
            let response = self.call(request(&address), &address, patience)?;
            let location = header(&response, "location").filter(|_| response.status().is_redirection());
            match location.map(|location| join(&address, location)) {
                Some(next) if !ends(&response, &next) => address = next,
                _ => return Ok(response),
            }
        }
        Err(FetchFailure::Protocol("too many redirects".to_owned()))
    }

    /// Sends one request. Compression is disabled, because sizes and ranges count bytes of the file.
    fn call(
        &self,
        request: RequestBuilder<WithoutBody>,
        address: &str,
        patience: Duration,
    ) -> Result<Response<Body>, FetchFailure> {
        let mut request = request.header("Accept-Encoding", "identity");
        if let Some(authorization) = self.authorization.as_ref().filter(|_| self.endpoint.is_hub(address)) {
            request = request.header("Authorization", authorization);
        }
        let limit = Some(patience);
        let config = request.config().timeout_resolve(limit).timeout_connect(limit).timeout_send_request(limit);
        let response = config.timeout_recv_response(limit).timeout_per_read(limit).build().call()?;
        match response.status().as_u16() {
            400.. => Err(FetchFailure::Status(HubErrorResponse::new(&response))),
            _ => Ok(response),
        }
    }

    /// Returns the timeout for metadata.
    pub(super) fn patience(&self) -> Duration {
        let usual = if self.has_fallback { self.options.timeout.min(SHORT_PATIENCE) } else { self.options.timeout };
        self.options.answer_timeout.unwrap_or(usual)
    }

    /// Requests metadata. It is retried only if there is no cached copy to fall back to.
    pub(super) fn request_metadata<T>(
        &self,
        what: &str,
        attempt: impl Fn() -> Result<T, FetchFailure>,
    ) -> Result<T, Error> {
        match self.has_fallback {
            true => attempt().map_err(|failure| self.explain(what, failure)),
            false => self.retry(what, || 0, attempt),
        }
    }

    /// Retries an attempt while its failure is temporary. The number of retries without progress is limited; `arrived`
    /// returns the number of bytes so far.
    pub(super) fn retry<T>(
        &self,
        what: &str,
        arrived: impl Fn() -> u64,
        attempt: impl Fn() -> Result<T, FetchFailure>,
    ) -> Result<T, Error> {
        let mut failures = 0;
        loop {
            let before = arrived();
            let failure = match attempt() {
                Ok(value) => return Ok(value),
                Err(failure) => failure,
            };
            if arrived() >= before.saturating_add(PROGRESS) {
                failures = 0;
            }
            if !failure.may_pass() || failures >= self.options.retries {
                return Err(self.explain(what, failure));
            }
            // one second more, because the hub counts in whole seconds
            let asked = failure.pause().map(|pause| pause + Duration::from_secs(1));
            let pause = asked.unwrap_or(FIRST_PAUSE * 2_u32.saturating_pow(failures.min(6)));
            let repo = &self.repository.name;
            tracing::warn!("{what} of {repo}: {failure}: trying again in {} s", pause.as_secs_f32());
            std::thread::sleep(pause);
            failures += 1;
        }
    }

    fn explain(&self, what: &str, failure: FetchFailure) -> Error {
        failure.into_error(what, self.repository, self.authorization.is_some())
    }
}
