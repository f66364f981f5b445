//! A client of gateways: reads items from any iterator or stream, and returns their scores.
//!
//! - The number of unanswered items is bounded, and so are their bytes.
//! - When the gateway is lost, unanswered items are sent to the next one. Only the first answer to an item is returned.
//! - A silent gateway is left if it cannot score and another one can.
//! - A gateway that asks for a new connection is left after it has answered its items.
//! - Items are retried if no replica could compute them, or if the gateway had no room. [`Options::progress_timeout`] limits
//!   the time without progress.
//! - The crate does not know files, flags or terminals.
//!
//! ```no_run
//! use client::{Client, Endpoint, Options, WorkItem};
//! use proto::v1::item::Input;
//!
//! # async fn example() -> Result<(), client::Error> {
//! let gateway = Endpoint::new("http://127.0.0.1:7600", runtime::Network::tcp(None, None), "127.0.0.1:7600");
//! let client = Client::connect(vec![gateway], Options::default()).await?;
//! let texts = ["one rendered conversation", "another"];
//! let work = texts.map(|text| WorkItem::new(text, Input::Text(text.to_owned()).into()));
//! let mut scores = client.score(tokio_stream::iter(work));
//! while let Some(answer) = scores.next().await {
//!     let answer = answer?;
//!     for result in answer.results {
//!         match result {
//!             Ok(score) => println!("{}: {}", answer.token, score.score),
//!             Err(failure) => println!("{}: {}", answer.token, failure.message),
//!         }
//!     }
//! }
//! # Ok(())
//! # }
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `scores` | the main loop: sends items, returns answers, changes gateways |
//! | `window` | the unanswered items, without I/O |
//! | `connector` | finds a gateway, and gives up after a time |
//! | `probe` | asks gateways if they can score, and why calls wait |
//! | `connection` | a connection: models, status, single requests |
//! | `exchange` | items to a gateway and answers from it, without retries |
//! | `answer` | types of items and results |

mod answer;
mod connection;
mod connector;
mod error;
mod exchange;
mod probe;
mod scores;
mod window;

use std::time::Duration;

use proto::v1::Output;
use reward::{Readers, RewardIdentity, RewardOptions};
use tonic::metadata::{Ascii, MetadataValue};

pub use self::answer::{ItemAnswer, Score, ScoreFailure, WorkItem};
pub use self::connection::{Endpoint, Endpoints, GatewayConnection, RequestParams};
use self::connector::Connector;
pub use self::error::{Error, field_problem, retry_after, status_text};
pub use self::exchange::{Exchange, Reply};
pub use self::scores::Scores;

/// Options for scoring.
#[derive(Debug, Clone)]
pub struct Options {
    /// Model, maximum length and truncation.
    pub request_options: proto::v1::Options,
    /// Name of the tenant to charge; `None` sends no name.
    pub tenant: Option<MetadataValue<Ascii>>,
    /// True to keep the scores out of the tenant's run.
    pub is_evaluation: bool,
    /// Timeout of each item; `None` for no timeout.
    pub timeout: Option<Duration>,
    /// Maximum time without progress: no gateway can be reached, or none has a ready replica.
    pub progress_timeout: Duration,
    /// Maximum number of unanswered items.
    pub max_items: usize,
    /// Maximum encoded size of the unanswered items, in bytes. The last one may exceed it.
    pub max_bytes: usize,
    /// Order of the answers.
    pub order: Order,
    /// True to request features instead of scores. A model is served for one of the two.
    pub features: bool,
    /// True to accept scores of several versions of the model, as during an upgrade. Scores of different versions
    /// cannot be compared. If false, the second version is an error.
    pub mixed_versions: bool,
    /// True to take the model's `max_length` as the limit if the options name none. Otherwise the gateway accepts longer
    /// conversations as far as its replicas hold them.
    pub has_fixed_limit: bool,
}

/// The order of the answers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    /// The order of the items.
    Input,
    /// The order in which the answers arrive.
    Completion,
}

/// A client with a connected gateway that serves the model.
pub struct Client {
    options: Options,
    reward_options: RewardOptions,
    connector: Connector,
    gateway: connector::ConnectedGateway,
}

/// Default number of unanswered items: as many as a gateway reads from one stream by default.
const DEFAULT_MAX_ITEMS: usize = 1024;

/// Maximum number of items if each is a request of its own. The timeout of an item runs while others are computed.
const MAX_ITEMS_WITH_TIMEOUT: usize = 256;

// === impl Options ===

impl Default for Options {
    fn default() -> Self {
        Self {
            request_options: proto::v1::Options::default(),
            tenant: None,
            is_evaluation: false,
            timeout: None,
            progress_timeout: Duration::from_secs(60),
            max_items: DEFAULT_MAX_ITEMS,
            max_bytes: 32 << 20,
            order: Order::Input,
            features: false,
            mixed_versions: false,
            has_fixed_limit: false,
        }
    }
}

// === impl Client ===

impl Client {
    /// Connects to a gateway that serves the model. The endpoints are tried in turn, from a random one on.
    ///
    /// # Errors
    /// If the gateways reject the options, or none is found within [`Options::progress_timeout`].
    pub async fn connect(endpoints: Vec<Endpoint>, mut options: Options) -> Result<Self, Error> {
        if options.timeout.is_some() {
            options.max_items = options.max_items.min(MAX_ITEMS_WITH_TIMEOUT);
        }

        let output = if options.features { Output::Features } else { Output::Score };
        options.request_options.set_output(output);

        let Options { request_options, tenant, is_evaluation, timeout, .. } = options.clone();
        let params = RequestParams { options: request_options, tenant, is_evaluation, timeout };
        let mut connector = Connector::new(Endpoints::new(endpoints)?, params, options.progress_timeout);
        connector.select_random_gateway();
        let gateway = connector.connect().await?;
        if options.has_fixed_limit {
            connector.adopt_max_length(&gateway.model);
        }
        let reward_options = connector.adopt_defaults(&gateway.model)?;

        Ok(Self { options, reward_options, connector, gateway })
    }

    /// Makes [`model`](Self::model) and [`reward_identity`](Self::reward_identity) describe the generation that the
    /// options name, and not the served one.
    ///
    /// # Errors
    /// If the generation is not loaded, or the API key may not manage the model.
    pub async fn describe_generation(&mut self) -> Result<(), Error> {
        let connector::ConnectedGateway { connection, model, .. } = &mut self.gateway;
        let refused = |status| Error::Refused { endpoint: connection.name.clone(), status: Box::new(status) };

        let generation = self.connector.terms().options.generation;
        *model = connection.model_after_promotion(&model.name, generation).await.map_err(refused)?;
        Ok(())
    }

    /// Returns the model, as described by the connected gateway.
    pub fn model(&self) -> &proto::v1::Model {
        &self.gateway.model
    }

    /// Returns the options of its requests, with the defaults of the first gateway.
    pub fn reward_options(&self) -> &RewardOptions {
        &self.reward_options
    }

    /// Returns the identity of its scores; None if the gateway has not seen a replica yet.
    pub fn reward_identity(&self) -> Option<RewardIdentity> {
        let identity = RewardIdentity::from_model(self.model())?.for_client(&self.reward_options);
        Some(if self.options.mixed_versions { identity.with_weights("") } else { identity })
    }

    /// Returns the readers of this program and of the connected gateway.
    pub fn readers(&self) -> Readers {
        self.gateway.readers()
    }

    /// Returns what the model reads of items: text, token ids, and what was done about BOS and length.
    ///
    /// # Errors
    /// If the gateway rejects the request.
    pub async fn tokenize(&self, items: Vec<proto::v1::Item>) -> Result<Vec<proto::v1::TokenizedItem>, Error> {
        let connection = &self.gateway.connection;
        match connection.tokenize(items, self.connector.terms()).await {
            Ok(response) => Ok(response.items),
            Err(status) => Err(Error::Refused { endpoint: connection.name.clone(), status: Box::new(status) }),
        }
    }

    /// Scores items. Reads none of them before [`Scores::next`] is called.
    pub fn score<T>(self, work: impl tokio_stream::Stream<Item = WorkItem<T>> + Send + 'static) -> Scores<T> {
        Scores::new(self.options, self.connector, self.gateway, Box::pin(work))
    }
}
