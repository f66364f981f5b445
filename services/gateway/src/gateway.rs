//! The gateway as a whole: follows replicas from its start, serves clients, and drains on shutdown.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use discovery::Registry;
use dispatch::{Core, Event, QueueLimits, RegistryChange, Routing, Settings, Terms};
use runtime::axum::Router;
use runtime::axum::middleware::from_fn_with_state;
use runtime::net::{Listener, is_loopback};
use runtime::server::{BodyLimits, Server};
use runtime::{Ended, Network};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::Routes;

use crate::error::{ServeError, StartError};
use crate::grpc;
use crate::http::{self, Hosts, HttpState, origins};
use crate::observer::{ObservedModel, Observer};
use crate::options::{Dialects, STEP_TOKENS, ServedModel, ServiceLimits, ServiceOptions};
use crate::replicas::{self, Dialer};
use crate::runner::Runner;
use crate::scoring::{Model, ScoreCache, ScoringService};
use crate::tenants::{Accounts, guard};
use crate::tokenizers::Tokenizers;
use crate::versions::Versions;

/// The parts of a gateway that the tasks of all its models share.
struct ModelStarter<'a> {
    gateway: &'a Arc<str>,
    limits: ServiceLimits,
    routing: Routing,
    protocol: protocol::Versions,
    /// Size of each model's cache of prompts, in bytes.
    prompt_cache: usize,
    accounts: &'a Arc<Accounts>,
    network: &'a Network,
    stop: &'a CancellationToken,
}

/// A running gateway that follows its replicas. Dropping it closes the links to them.
pub struct Gateway {
    scoring: Arc<ScoringService>,
    observer: Observer,
    versions: Arc<Versions>,
    limits: ServiceLimits,
    hosts: Vec<String>,
    dialects: Dialects,
    _stop: DropGuard,
}

/// Time for connections to close after all of their requests were answered or cancelled.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

// === impl ModelStarter ===

impl ModelStarter<'_> {
    /// Starts the task of a model. Returns the model and its adapters, as clients name them.
    fn start(&self, served: ServedModel) -> Result<impl Iterator<Item = Model>, StartError> {
        if served.name.is_empty() || served.max_length == 0 {
            return Err(StartError::Model(served.name));
        }

        let Self { gateway, limits, routing, protocol, .. } = *self;
        let name = Arc::<str>::from(served.name.as_str());
        let longest = served.max_length as u64;
        let limits = QueueLimits { tokens: limits.queue_tokens, conversations: limits.queue_conversations, longest };
        let terms =
            Terms { gateway: Arc::clone(gateway), model: Arc::clone(&name), vocab: served.vocab, longest, protocol };
        let core = Core::new(Settings { limits, routing, step_tokens: STEP_TOKENS }, terms);

        let dialer = Dialer {
            gateway: Arc::clone(gateway),
            protocol,
            adapter_rules: served.adapter_rules(),
            text_digest: served.text_digest,
            network: self.network.clone(),
        };
        let (runner, handle) = Runner::new(name, core, Arc::clone(self.accounts), dialer);
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(runner.run()));

        let model = Model {
            base: served.name.clone(),
            name: served.name,
            aliases: served.aliases,
            adapter: Arc::default(),
            normalization: served.encoder.normalization(),
            encoder: Arc::new(served.encoder.with_cache(self.prompt_cache)),
            architecture: served.architecture,
            pools_tokens: served.pools_tokens,
            max_length: served.max_length,
            runner: handle,
            sampler: Arc::default(),
        };
        Ok(model.with_adapters(served.adapters))
    }
}

// === impl Gateway ===

impl Gateway {
    /// Starts a gateway for the models in `options` and follows their replicas.
    ///
    /// # Errors
    /// Returns an error if the options are invalid.
    ///
    /// # Panics
    /// Panics outside of a tokio runtime.
    pub fn start(options: ServiceOptions, registry: Registry, network: Network) -> Result<Self, StartError> {
        let ServiceOptions { limits, routing, .. } = options;
        limits.check()?;
        routing.check()?;
        http::check_dialects(&options.dialects)?;
        let stop = CancellationToken::new();
        let name = Arc::<str>::from(options.name);
        let accounts = Arc::new(Accounts::start(&options.keys, options.tenants, &registry, &stop)?);
        let tokenizers = Tokenizers::new(limits.tokenizer_threads.get())?;
        let mut models = BTreeMap::new();
        let starter = ModelStarter {
            gateway: &name,
            limits,
            routing,
            protocol: options.protocol,
            prompt_cache: limits.prompt_cache / options.models.len().max(1),
            accounts: &accounts,
            network: &network,
            stop: &stop,
        };
        for served in options.models {
            for model in starter.start(served)? {
                if let Some(same) = models.insert(model.name.clone(), Arc::new(model)) {
                    return Err(StartError::SameName(same.name.clone()));
                }
            }
        }
        if models.is_empty() {
            return Err(StartError::NoModels);
        }
        let observer = Observer::new(&name, ObservedModel::of(models.values()), Arc::clone(&accounts));
        let bases = || models.values().filter(|model| model.adapter.is_empty());
        let runners: Vec<_> = bases().map(|model| model.runner.clone()).collect();
        let aliases = bases().flat_map(|model| model.aliases.iter().map(|alias| (alias.clone(), model.name.clone())));
        let aliases = aliases.filter(|(alias, _)| !models.contains_key(alias)).collect();
        let publish = move |change: RegistryChange| {
            for runner in &runners {
                runner.happened(Event::Registry(change.clone()));
            }
        };
        tokio::spawn(replicas::follow(registry.clone(), publish, aliases, stop.clone()));
        let scoring = ScoringService {
            models,
            tokenizers,
            accounts,
            kept: Arc::new(ScoreCache::new(limits.score_cache)),
            default_timeout: limits.timeout,
            stream_items: limits.stream_items.get(),
            largest: limits.message,
            lanes: AtomicU64::new(0),
            sequences: std::sync::Mutex::default(),
            ending: CancellationToken::new(),
            ended: CancellationToken::new(),
        };
        let (scoring, hosts, dialects) = (Arc::new(scoring), options.hosts, options.dialects);
        let versions = Arc::new(Versions::new(Arc::clone(&scoring), registry));
        for model in scoring.bases() {
            tokio::spawn(Arc::clone(&versions).replace(Arc::clone(model), stop.clone()));
        }
        Ok(Self { scoring, observer, versions, limits, hosts, dialects, _stop: stop.drop_guard() })
    }

    /// Returns an observer of the gateway's status.
    pub fn observer(&self) -> Observer {
        self.observer.clone()
    }

    /// Describes for operators which dialect answers which HTTP path, in one line per dialect.
    pub fn dialects(&self) -> Vec<String> {
        http::described(&self.dialects)
    }

    /// Returns the limits on the memory for clients' messages.
    fn intake(&self) -> BodyLimits {
        let accounts = Arc::clone(&self.scoring.accounts);
        BodyLimits {
            message: self.limits.message,
            setting: "limits.message",
            held: self.limits.queue_bytes,
            holder: Arc::new(move |headers| accounts.holder(headers)),
            weigh: proto::weight,
        }
    }

    /// Returns all routes: gRPC, HTTP dialects, the web page, and the routes in `others`. If keys are configured, each
    /// request needs one. The address in `listens` determines which host names are accepted.
    ///
    /// # Errors
    /// Returns an error if the reflection service rejects its own protocol.
    pub(crate) fn routes(&self, others: Routes, listens: &str) -> Result<Router, ServeError> {
        let (scoring, observer, largest) = (Arc::clone(&self.scoring), self.observer(), self.limits.message);
        let (versions, dialects) = (Arc::clone(&self.versions), self.dialects.clone());
        let state = Arc::new(HttpState { scoring, observer, versions, largest, dialects });
        let routes = grpc::routes(&state, others)?.into_axum_router();
        let routes = routes.fallback(http::nothing).merge(http::routes(state, Hosts::new(&self.hosts, listens)));
        let accounts = &self.scoring.accounts;
        let routes = match accounts.need_keys() {
            true => routes.layer(from_fn_with_state(Arc::clone(accounts), guard::check)),
            false => routes,
        };
        let origins: Arc<[String]> = self.dialects.origins.as_slice().into();
        Ok(match origins.is_empty() {
            true => routes,
            false => routes.layer(from_fn_with_state(origins, origins::check)),
        })
    }

    /// Serves clients, and `others` such as health checks, until `shutdown` is cancelled. Call it once.
    ///
    /// Shutdown takes these steps:
    /// - The gateway still accepts requests for the `lame_duck` time.
    /// - It then accepts no more, and finishes accepted requests within the `drain` time.
    /// - It cancels the requests that are left. The result says if there were any.
    ///
    /// # Errors
    /// Returns an error if the reflection service rejects its own protocol.
    pub async fn serve(
        &self,
        server: Server,
        others: Routes,
        listener: Listener,
        shutdown: CancellationToken,
    ) -> Result<Ended, ServeError> {
        let ScoringService { ending, ended, accounts, .. } = &*self.scoring;
        if !accounts.need_keys() && !listener.is_private() {
            tracing::info!("no API keys are set: anyone who can reach the gateway can use it");
        }
        self.versions.set_private(listener.is_private() || is_loopback(listener.address()));
        let routes = self.routes(others, listener.address())?;
        let server = server.with_body_limits(self.intake());
        let mut serving = pin!(server.serve(listener, routes, ending.clone()));
        let late = async {
            shutdown.cancelled().await;
            sleep(self.limits.lame_duck).await;
            ending.cancel();
            sleep(self.limits.drain).await;
        };
        tokio::select! {
            () = &mut serving => {
                accounts.leave().await;
                return Ok(Ended::Finished);
            }
            () = late => tracing::warn!("requests did not finish within limits.drain, abandoning them"),
        }
        ended.cancel();
        // do not wait longer for clients that do not read their responses
        let _ = timeout(CLOSE_TIMEOUT, serving).await;
        accounts.leave().await;
        Ok(Ended::GaveUp)
    }
}
