//! JSON over HTTP to one URL. Redirects are not followed and proxies are not used, so the key goes nowhere else.

use std::iter;
use std::time::Duration;

use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, RETRY_AFTER};
use hyper::http::response::Parts;
use hyper::{Method, Request, StatusCode, Uri};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio_rustls::rustls::crypto::ring;

use crate::error::{EndpointError, Error, excerpt};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for which an unused connection is kept. Both engines close theirs after five seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum size of an answer, besides its tokens.
const MAX_ANSWER_BYTES: usize = 256 << 10;
/// Maximum size that each token of a call adds to its answer, as an id and as text.
const MAX_BYTES_PER_TOKEN: usize = 256;

/// The error of llama.cpp for all questions in its slots, if they exceed their shared context together.
const FULL_CONTEXT: &str = "Context size has been exceeded";

/// The URL of an engine, with its key. Clones share their connections.
#[derive(Clone)]
pub struct Endpoint {
    url: String,
    key: Option<String>,
    transport: Transport,
    /// The same without a pool of connections.
    unpooled: Transport,
}

/// Plain HTTP also works on a machine without CAs.
#[derive(Clone)]
enum Transport {
    Plain(Client<HttpConnector, String>),
    Tls(Client<HttpsConnector<HttpConnector>, String>),
}

impl Endpoint {
    /// Checks a URL, which may end with `/v1`. It does not connect.
    ///
    /// # Errors
    /// If the URL or the key is invalid, or if TLS has no CAs.
    pub fn new(url: &str, key: Option<&str>) -> Result<Self, EndpointError> {
        let uri: Uri = url.parse().map_err(|_| EndpointError::Url)?;
        let Some(authority) = uri.authority() else { return Err(EndpointError::Url) };
        let has_invalid_port = authority.port().is_none() && authority.as_str() != authority.host();
        if url.contains(['@', '?', '#']) || authority.host().is_empty() || has_invalid_port {
            return Err(EndpointError::Url);
        }
        if key.is_some_and(|key| key.is_empty() || HeaderValue::from_str(key).is_err()) {
            return Err(EndpointError::Key);
        }

        let mut tcp = HttpConnector::new();
        tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
        tcp.set_nodelay(true);
        tcp.enforce_http(false);

        let mut clients = [(); 2].map(|()| Client::builder(TokioExecutor::new()));
        clients[0].pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
        clients[1].pool_max_idle_per_host(0);
        let [transport, unpooled] = match uri.scheme_str() {
            Some("http") => clients.map(|client| Transport::Plain(client.build(tcp.clone()))),
            Some("https") => {
                let tls = HttpsConnectorBuilder::new()
                    .with_provider_and_native_roots(ring::default_provider())?
                    .https_only()
                    .enable_http1()
                    .wrap_connector(tcp);
                clients.map(|client| Transport::Tls(client.build(tls.clone())))
            }
            _ => return Err(EndpointError::Url),
        };

        let url = url.trim_end_matches('/').trim_end_matches("/v1").to_owned();
        Ok(Self { url, key: key.map(str::to_owned), transport, unpooled })
    }

    /// Returns the URL without `/v1`.
    pub fn url(&self) -> &str {
        &self.url
    }

    pub(crate) fn on_new_connections(&self) -> Self {
        Self { transport: self.unpooled.clone(), ..self.clone() }
    }

    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.parse(path, &self.get_bytes(path, MAX_ANSWER_BYTES).await?)
    }

    pub(crate) async fn get_bytes(&self, path: &str, max_bytes: usize) -> Result<Bytes, Error> {
        self.call(Method::GET, path, String::new(), max_bytes).await
    }

    /// Posts a body whose answer may have this many tokens.
    pub(crate) async fn post<T: DeserializeOwned>(&self, path: &str, body: Value, tokens: usize) -> Result<T, Error> {
        let text = body.to_string();
        // as a value, each id takes many times its size
        drop(body);
        self.parse(path, &self.call(Method::POST, path, text, MAX_ANSWER_BYTES + tokens * MAX_BYTES_PER_TOKEN).await?)
    }

    async fn call(&self, method: Method, path: &str, body: String, max_bytes: usize) -> Result<Bytes, Error> {
        let is_work = method == Method::POST;
        let mut request = Request::builder().method(method).uri(format!("{}{path}", self.url));
        if let Some(key) = &self.key {
            request = request.header(AUTHORIZATION, format!("Bearer {key}"));
        }
        let request = request.header(CONTENT_TYPE, "application/json").body(body);
        let request = request.map_err(|error| Error::Unreachable(error.to_string()))?;

        let response = match &self.transport {
            Transport::Plain(client) => client.request(request),
            Transport::Tls(client) => client.request(request),
        };
        let (head, body) = match response.await {
            Ok(response) => response.into_parts(),
            Err(error) if error.is_connect() => return Err(Error::Unreachable(root_cause(&error))),
            Err(error) => return Err(Error::Broken(root_cause(&error))),
        };
        let body = match Limited::new(body, max_bytes).collect().await {
            Ok(body) => body.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(Error::Malformed(format!("{path} returned more than {max_bytes} bytes")));
            }
            Err(error) => return Err(Error::Broken(root_cause(&*error))),
        };

        if head.status != StatusCode::OK {
            return Err(self.refusal(&head, &body, is_work));
        }
        Ok(body)
    }

    fn parse<T: DeserializeOwned>(&self, path: &str, body: &[u8]) -> Result<T, Error> {
        serde_json::from_slice(body).map_err(|error| Error::Malformed(self.quote(&format!("{path}: {error}"))))
    }

    /// vLLM answers work with 503 while its queue is full. A proxy before a dead engine answers a GET so too.
    fn refusal(&self, head: &Parts, body: &[u8], is_work: bool) -> Error {
        let body = String::from_utf8_lossy(body);
        let is_full = match head.status {
            StatusCode::TOO_MANY_REQUESTS => true,
            StatusCode::SERVICE_UNAVAILABLE => is_work,
            StatusCode::INTERNAL_SERVER_ERROR => body.contains(FULL_CONTEXT),
            _ => false,
        };
        match head.status {
            _ if is_full => {
                let seconds = head.headers.get(RETRY_AFTER).and_then(|value| value.to_str().ok()?.parse().ok());
                Error::Busy(seconds.map(Duration::from_secs))
            }
            StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => {
                let problem = if self.key.is_some() { "refuses the key: check" } else { "needs a key: set" };
                Error::Mismatch(format!("{problem} engine.key_file or engine.key_variable"))
            }
            status => Error::Status { status, body: self.quote(&body) },
        }
    }

    /// Returns the start of an engine's text, without the key.
    fn quote(&self, text: &str) -> String {
        match &self.key {
            Some(key) => excerpt(&text.replace(key, "KEY")),
            None => excerpt(text),
        }
    }
}

fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    iter::successors(Some(error), |error| error.source()).last().unwrap_or(error).to_string()
}
