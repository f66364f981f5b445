//! Connections to gateways, and single requests over them: models, status, health, scores and tokens.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use proto::v1::status_service_client::StatusServiceClient;
use proto::v1::version_service_client::VersionServiceClient;
use runtime::Network;
use runtime::health::{HealthReport, query};
use runtime::net::{Pings, error_with_causes, tls_refusal};
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tonic::metadata::errors::InvalidMetadataValue;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::Error;

/// The address of a gateway, with the network and the key to reach it.
#[derive(Clone)]
pub struct Endpoint {
    name: String,
    network: Network,
    address: String,
    key: BearerToken,
}

/// Gateways that serve the same models. They are tried in turn.
pub struct Endpoints {
    /// Never empty.
    endpoints: Vec<Endpoint>,
    next: usize,
}

/// A connection to a gateway. Clones share it.
#[derive(Clone)]
pub struct GatewayConnection {
    /// Name of its endpoint.
    pub name: String,
    endpoint: Endpoint,
    channel: Channel,
}

/// Adds the key to every request, if there is one.
#[derive(Clone, Default)]
pub(crate) struct BearerToken(Option<MetadataValue<Ascii>>);

/// Parameters of a request besides its items.
#[derive(Debug, Clone, Default)]
pub struct RequestParams {
    /// Model, maximum length, truncation and output.
    pub options: v1::Options,
    /// Name of the tenant to charge; `None` sends no name.
    pub tenant: Option<MetadataValue<Ascii>>,
    /// True to keep the scores out of the tenant's run.
    pub is_evaluation: bool,
    /// Timeout of each request.
    pub timeout: Option<Duration>,
}

/// The place of a request among those that a gateway is to compute in order.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SequencePlace {
    /// A random id.
    pub(crate) sequence: u64,
    /// The number of earlier requests with this id.
    pub(crate) number: u64,
}

pub(crate) type RewardClient = RewardServiceClient<InterceptedService<Channel, BearerToken>>;

/// Timeout of the connection setup, and of short requests such as listing the models.
pub(crate) const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

/// Keepalive pings: a gateway that is silent for 10 s is considered lost.
const KEEPALIVE_PINGS: Pings = Pings { interval: Duration::from_secs(5), timeout: Duration::from_secs(5) };

/// Maximum size of the response to a status request. Also the assumed message limit of a gateway that reports none.
const DEFAULT_MAX_MESSAGE_BYTES: usize = 64 << 20;

/// Bytes of a message that are reserved for everything besides the item.
const MAX_ENVELOPE_BYTES: usize = 64 << 10;
/// A small message limit is divided by this to get the reserved bytes.
const ENVELOPE_DIVISOR: usize = 64;

/// Timeout to send if the caller sets none. Without one, the gateway applies its default, and items may have to wait
/// longer than that in its queue.
const NO_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);

// === impl Endpoint ===

impl Endpoint {
    /// Creates an endpoint. `address` has the form that `network` expects; `name` appears in messages.
    pub fn new(name: impl Into<String>, network: Network, address: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            network: network.with_pings(KEEPALIVE_PINGS),
            address: address.into(),
            key: BearerToken::default(),
        }
    }

    /// Sets the key, `ak_<id>_<secret>`, that each request carries as a bearer token. What a file adds around it,
    /// such as a line break, is removed.
    ///
    /// # Errors
    /// If the key has characters that a header cannot hold.
    pub fn with_key(mut self, key: &str) -> Result<Self, InvalidMetadataValue> {
        let key = key.trim_start_matches('\u{feff}').trim();
        let mut token = MetadataValue::try_from(format!("Bearer {key}"))?;

        token.set_sensitive(true);
        self.key = BearerToken(Some(token));
        Ok(self)
    }

    /// Returns the name that appears in messages.
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) async fn dial(self) -> Result<GatewayConnection, (String, Status)> {
        let name = self.name.clone();
        match self.network.dial(&self.address, SHORT_TIMEOUT).await {
            Ok(channel) => Ok(GatewayConnection { name, endpoint: self, channel }),
            Err(error) => {
                let unavailable = || Status::unavailable(error_with_causes(&error));
                Err((name, tls_refusal(&error).map_or_else(unavailable, Status::failed_precondition)))
            }
        }
    }
}

// === impl Endpoints ===

impl Endpoints {
    /// Creates a list that is tried in this order.
    ///
    /// # Errors
    /// If the list is empty.
    pub fn new(endpoints: Vec<Endpoint>) -> Result<Self, Error> {
        if endpoints.is_empty() { Err(Error::NoEndpoint) } else { Ok(Self { endpoints, next: 0 }) }
    }

    /// Returns the number of endpoints.
    pub fn count(&self) -> usize {
        self.endpoints.len()
    }

    /// Returns the names of the endpoints.
    pub fn names(&self) -> Vec<String> {
        self.endpoints.iter().map(|endpoint| endpoint.name.clone()).collect()
    }

    /// Connects to the next endpoint.
    ///
    /// # Errors
    /// The name of the endpoint and the reason, if the connection fails.
    pub async fn dial(&mut self) -> Result<GatewayConnection, (String, Status)> {
        let endpoint = self.endpoints[self.next].clone();
        self.next = (self.next + 1) % self.endpoints.len();
        endpoint.dial().await
    }

    /// Continues with a random endpoint, so that clients with the same list spread.
    pub(crate) fn skip_to_random(&mut self) {
        self.next = RandomState::new().hash_one(0_u8) as usize % self.endpoints.len();
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Endpoint> {
        self.endpoints.iter()
    }

    /// Makes the endpoint with this index the next one.
    pub(crate) fn skip_to(&mut self, index: usize) {
        self.next = index;
    }
}

// === impl GatewayConnection ===

impl GatewayConnection {
    /// Returns the models that the gateway serves.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn models(&self) -> Result<Vec<v1::Model>, Status> {
        Ok(self.models_and_item_limit().await?.0)
    }

    /// Returns a model as it would be after the promotion of a loaded generation.
    pub(crate) async fn model_after_promotion(&self, model: &str, generation: u64) -> Result<v1::Model, Status> {
        let request = v1::ListModelsRequest { generation, model: model.to_owned() };
        let listed = self.short_request(self.reward_client().list_models(request)).await?.models;
        let found = listed.into_iter().find(|listed| listed.name == model && listed.generation == generation);
        found.ok_or_else(|| Status::unimplemented("it cannot describe a loaded generation: upgrade the gateway"))
    }

    /// Returns the models that the gateway serves, and the size in bytes of the largest item that it accepts.
    pub(crate) async fn models_and_item_limit(&self) -> Result<(Vec<v1::Model>, usize), Status> {
        let response = self.short_request(self.reward_client().list_models(v1::ListModelsRequest::default())).await?;
        let max_message_bytes = match usize::try_from(response.largest_message) {
            Ok(0) => DEFAULT_MAX_MESSAGE_BYTES,
            bytes => bytes.unwrap_or(usize::MAX),
        };

        let envelope_bytes = MAX_ENVELOPE_BYTES.min(max_message_bytes / ENVELOPE_DIVISOR);
        Ok((response.models, max_message_bytes - envelope_bytes))
    }

    /// Returns the status of the gateway.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn status(&self) -> Result<v1::GetStatusResponse, Status> {
        let mut client = self.status_client();
        self.short_request(client.get_status(v1::GetStatusRequest {})).await.map_err(|status| match status.code() {
            Code::Unimplemented if status.message().is_empty() => {
                Status::unimplemented("the server has no status service: it is not a gateway")
            }
            _ => status,
        })
    }

    /// Returns the usage of the whole cluster in a month, such as `2026-12`.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn usage(&self, month: String) -> Result<v1::GetUsageResponse, Status> {
        let mut client = self.status_client();
        self.short_request(client.get_usage(v1::GetUsageRequest { month })).await
    }

    fn status_client(&self) -> StatusServiceClient<InterceptedService<Channel, BearerToken>> {
        StatusServiceClient::with_interceptor(self.channel.clone(), self.endpoint.key.clone())
            .max_decoding_message_size(DEFAULT_MAX_MESSAGE_BYTES)
    }

    /// Returns the versions of a model; of the only one if the name is empty.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn versions(&self, model: &str) -> Result<v1::ModelVersions, Status> {
        Ok(self.list_versions(model).await?.versions.unwrap_or_default())
    }

    /// Asks for the versions of a model, with the facts that explain a change of them.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn list_versions(&self, model: &str) -> Result<v1::ListVersionsResponse, Status> {
        let mut client = VersionServiceClient::with_interceptor(self.channel.clone(), self.endpoint.key.clone());
        let request = v1::ListVersionsRequest { model: model.to_owned(), ..Default::default() };
        self.short_request(client.list_versions(request)).await
    }

    /// Asks for the effects of a generation on the rewards. The gateway limits the time.
    ///
    /// # Errors
    /// If the gateway refuses, or cannot be reached.
    pub async fn effects(&self, request: v1::ListVersionsRequest) -> Result<v1::ListVersionsResponse, Status> {
        let mut client = VersionServiceClient::with_interceptor(self.channel.clone(), self.endpoint.key.clone());
        Ok(client.list_versions(request).await?.into_inner())
    }

    /// Asks the replicas of a model for the digest of the files at a source. The gateway limits the time.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn inspect_weights(
        &self,
        request: v1::InspectWeightsRequest,
    ) -> Result<v1::InspectWeightsResponse, Status> {
        let mut client = VersionServiceClient::with_interceptor(self.channel.clone(), self.endpoint.key.clone());
        Ok(client.inspect_weights(request).await?.into_inner())
    }

    /// Changes the versions of a model. Returns them, and the generation that the change is about.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn change_versions(
        &self,
        change: v1::ChangeVersionsRequest,
    ) -> Result<v1::ChangeVersionsResponse, Status> {
        let mut client = VersionServiceClient::with_interceptor(self.channel.clone(), self.endpoint.key.clone());
        Ok(client.change_versions(change).await?.into_inner())
    }

    /// Compares a loaded version with the one that is served, on live traffic. The comparison ends with the stream.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn compare_versions(
        &self,
        request: v1::CompareVersionsRequest,
    ) -> Result<Streaming<v1::CompareVersionsResponse>, Status> {
        let mut client = VersionServiceClient::with_interceptor(self.channel.clone(), self.endpoint.key.clone());
        Ok(client.compare_versions(request).await?.into_inner())
    }

    /// Checks the health of the gateway. This needs no key.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn health(&self) -> Result<HealthReport, Status> {
        timeout(SHORT_TIMEOUT, query(self.channel.clone())).await.map_err(no_answer)?
    }

    /// Scores items in one request, without retries.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn score(&self, items: Vec<v1::Item>, terms: &RequestParams) -> Result<v1::ScoreResponse, Status> {
        let request = v1::ScoreRequest { items, options: Some(terms.options.clone()) };
        Ok(self.reward_client().score(terms.request(request)).await?.into_inner())
    }

    /// Scores items in a request that has a place in a sequence.
    pub(crate) async fn score_in_sequence(
        &self,
        items: Vec<v1::Item>,
        terms: &RequestParams,
        place: SequencePlace,
    ) -> Result<Response<v1::ScoreResponse>, Status> {
        let mut request = terms.request(v1::ScoreRequest { items, options: Some(terms.options.clone()) });
        let header = MetadataValue::try_from(format!("{}-{}", place.sequence, place.number))
            .map_err(|error| Status::internal(error.to_string()))?;

        request.metadata_mut().insert(proto::SEQUENCE_KEY, header);
        self.reward_client().score(request).await
    }

    /// Returns what the model reads of items: text, token ids, and what was done about BOS and length.
    ///
    /// # Errors
    /// The status of the failed request.
    pub async fn tokenize(&self, items: Vec<v1::Item>, terms: &RequestParams) -> Result<v1::TokenizeResponse, Status> {
        let request = v1::TokenizeRequest { items, options: Some(terms.options.clone()) };
        Ok(self.reward_client().tokenize(terms.request(request)).await?.into_inner())
    }

    /// Selects the requested model among the served ones.
    ///
    /// # Errors
    /// If the model is not served, accepts only shorter conversations, or cannot normalize.
    pub fn select_model(&self, served: Vec<v1::Model>, options: &v1::Options) -> Result<v1::Model, Error> {
        let endpoint = self.name.clone();
        let Some(model) = find_model(&served, &options.model).cloned() else {
            let served = served.into_iter().map(|model| model.name).collect();
            return Err(Error::Model { endpoint, wanted: options.model.clone(), served });
        };

        let limit = model.max_accepted_length;
        // the error for a length that a reward's file sets names that file
        if options.max_length > limit && !model.fixed_options.contains_key("max_length") {
            return Err(Error::Length { endpoint, wanted: options.max_length, limit });
        }

        if options.normalize && !model.has_normalization {
            let reason = "the model's config.json has no mean and std";
            return Err(Error::Unsupported { endpoint, option: "normalize", reason });
        }
        Ok(model)
    }

    pub(crate) fn reward_client(&self) -> RewardClient {
        RewardServiceClient::with_interceptor(self.channel.clone(), self.endpoint.key.clone())
            .max_decoding_message_size(usize::MAX)
            .max_encoding_message_size(usize::MAX)
    }

    /// Waits for the response to a short request, and explains its failure.
    async fn short_request<T>(&self, request: impl Future<Output = Result<Response<T>, Status>>) -> Result<T, Status> {
        match timeout(SHORT_TIMEOUT, request).await.map_err(no_answer).flatten() {
            Ok(response) => Ok(response.into_inner()),
            Err(status) => Err(self.explain_status(status).await),
        }
    }

    /// Replaces a failure by its likely cause: the endpoint has the wrong port or the wrong scheme.
    async fn explain_status(&self, status: Status) -> Status {
        let Endpoint { network, address, .. } = &self.endpoint;
        match status.code() {
            // the server speaks HTTP, but not gRPC
            Code::Unimplemented if status.message().contains("HTTP status code 404") => Status::unimplemented(
                "this is the admin port or another server: use the port in the gateway's `listen` setting",
            ),
            Code::Cancelled | Code::Internal | Code::Unavailable | Code::Unknown
                if network.lacks_tls(address).await =>
            {
                Status::failed_precondition("this port may require TLS: start the endpoint with https://")
            }
            _ => status,
        }
    }
}

// === impl Signature ===

impl Interceptor for BearerToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("authorization", token.clone());
        }
        Ok(request)
    }
}

// === impl RequestParams ===

impl RequestParams {
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout.unwrap_or(NO_TIMEOUT));
        if let Some(tenant) = &self.tenant {
            request.metadata_mut().insert(proto::TENANT_KEY, tenant.clone());
        }
        if self.is_evaluation {
            request.metadata_mut().insert(proto::PROBE_KEY, MetadataValue::from_static("1"));
        }
        request
    }
}

/// Converts a timeout to the status of a gateway that is unavailable.
pub(crate) fn no_answer(_: Elapsed) -> Status {
    Status::unavailable("it does not answer")
}

/// Returns the model of this name. The empty name stands for the only model that is not an adapter.
fn find_model<'a>(served: &'a [v1::Model], name: &str) -> Option<&'a v1::Model> {
    if !name.is_empty() {
        return served.iter().find(|model| model.name == name || is_adapter(name, model));
    }
    served.iter().find(|model| model.is_default)
}

/// Returns true if the name has the form `base:adapter` and means this model.
fn is_adapter(name: &str, model: &v1::Model) -> bool {
    !model.base.is_empty() && name.split_once(':') == Some((&model.base, &model.name))
}

#[cfg(test)]
mod tests;
