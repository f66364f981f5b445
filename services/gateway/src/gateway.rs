//! The gateway as a whole: follows replicas from its start, serves clients, and drains on shutdown.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use discovery::Registry;
use dispatch::{Core, Event, QueueLimits, RegistryChange, ReplicaRequirements, Routing, Settings};
use futures_util::future::join3;
use runtime::axum::Router;
use runtime::axum::extract::Request;
use runtime::axum::http::header::{AUTHORIZATION, HeaderValue};
use runtime::axum::middleware::{from_fn_with_state, map_request};
use runtime::net::{Listener, is_loopback};
use runtime::server::{BodyLimits, Server};
use runtime::{Ended, Network};
use tokio::time::{sleep, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use tonic::service::Routes;

use crate::error::{ServeError, StartError};
use crate::exchange::GatewayState;
use crate::grpc;
use crate::http::{self, Hosts, origins};
use crate::observer::Observer;
use crate::options::{Dialects, ServedModel, ServiceLimits, ServiceOptions};
use crate::outages::OutageMonitor;
use crate::rebalance;
use crate::registry_monitor;
use crate::replicas::{self, Aliases, Dialer};
use crate::runner::{EngineRunner, Handle, Runner};
use crate::runs::RunWatch;
use crate::scoring::{Backend, Model, NamedReward, ScoringService, name_rewards};
use crate::tenants::{Accounts, guard};
use crate::tokenizers::Tokenizers;
use crate::versions::Versions;

/// A running gateway that follows its replicas. Dropping it closes the links to them.
pub struct Gateway {
    name: Arc<str>,
    scoring: Arc<ScoringService>,
    observer: Observer,
    versions: Arc<Versions>,
    registry: Registry,
    limits: ServiceLimits,
    hosts: Vec<String>,
    dialects: Dialects,
    /// The ports of [`Self::serve_authorized`].
    further_ports: TaskTracker,
    _stop: DropGuard,
}

/// The parts of a gateway that the tasks of all its models share.
struct ModelStarter<'a> {
    registry: &'a Registry,
    gateway_name: &'a Arc<str>,
    limits: ServiceLimits,
    routing: Routing,
    protocol: protocol::Versions,
    /// Size of each model's cache of prompts.
    prompt_cache_bytes: usize,
    accounts: &'a Arc<Accounts>,
    network: &'a Network,
    stop: &'a CancellationToken,
}

/// Tokens per step, until a replica has reported its own.
const DEFAULT_STEP_TOKENS: u64 = 8192;
/// Time for connections to close after all of their requests were answered or cancelled.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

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
        options.samples.check()?;
        http::check_dialects(&options.dialects)?;

        let stop = CancellationToken::new();
        let name = Arc::<str>::from(options.name.as_str());
        let accounts = Accounts::start(&options.keys, options.tenants.clone(), &registry, &stop)?;
        let accounts = Arc::new(accounts);
        let runs = Arc::new(RunWatch::new(Arc::clone(&accounts), options.samples));
        tokio::spawn(stop.clone().run_until_cancelled_owned(registry_monitor::run(accounts.registry_health.clone())));
        // more jobs than cores would only take time from small calls
        let cores = std::thread::available_parallelism().unwrap_or(limits.tokenizer_threads);
        let tokenizers = Tokenizers::new(limits.tokenizer_threads.min(cores).get())?;

        let starter = ModelStarter {
            registry: &registry,
            gateway_name: &name,
            limits,
            routing,
            protocol: options.protocol,
            prompt_cache_bytes: limits.prompt_cache / options.models.len().max(1),
            accounts: &accounts,
            network: &network,
            stop: &stop,
        };
        let rewards = starter.start_all(&options)?;

        let observer = Observer::new(&name, &rewards, Arc::clone(&runs));
        let scoring = Arc::new(ScoringService::new(rewards, tokenizers, runs, &limits, options.messages));
        follow_replicas(&scoring, observer.clone(), registry.clone(), stop.clone());
        follow_engines(&scoring, &stop);
        tokio::spawn(stop.clone().run_until_cancelled_owned(observer.clone().report_warnings()));

        scoring.start_checks(&stop);

        let versions = Arc::new(Versions::new(Arc::clone(&scoring), registry.clone(), Arc::clone(&observer.facts)));
        tokio::spawn(stop.clone().run_until_cancelled_owned(Arc::clone(&versions).learn_losses()));
        for model in scoring.backends() {
            tokio::spawn(Arc::clone(&versions).run_replacements(Arc::clone(model), stop.clone()));
            let monitor = OutageMonitor {
                model: Arc::clone(model),
                versions: Arc::clone(&versions),
                facts: Arc::clone(&observer.facts),
                waits: Arc::clone(&scoring.accounts.waits),
            };
            tokio::spawn(scoring.draining.clone().run_until_cancelled_owned(monitor.run()));
        }

        Ok(Self {
            name,
            scoring,
            observer,
            versions,
            registry,
            limits,
            further_ports: TaskTracker::new(),
            hosts: options.hosts,
            dialects: options.dialects,
            _stop: stop.drop_guard(),
        })
    }

    /// Returns an observer of the gateway's status.
    pub fn observer(&self) -> Observer {
        self.observer.clone()
    }

    /// Describes for operators which dialect answers which HTTP path, in one line per dialect.
    pub fn dialects(&self) -> Vec<String> {
        http::describe_paths(&self.dialects)
    }

    /// Serves clients, and `extra_routes` such as health checks, until `shutdown` is cancelled. Call it once.
    ///
    /// Shutdown takes these steps:
    /// - The gateway still accepts requests for the `lame_duck` time, and tells HTTP/1 clients to disconnect.
    /// - It then accepts no more, and finishes accepted requests within the `drain` time.
    /// - It cancels the requests that are left. The result says if there were any.
    ///
    /// # Errors
    /// Returns an error if the reflection service rejects its own protocol.
    pub async fn serve(
        &self,
        server: Server,
        extra_routes: Routes,
        listener: Listener,
        shutdown: CancellationToken,
    ) -> Result<Ended, ServeError> {
        let ScoringService { draining, aborted, accounts, runs, .. } = &*self.scoring;
        if !accounts.requires_keys() && !listener.is_private() {
            tracing::info!("no API keys are set: anyone who can reach the gateway can use it");
            if runs.samples.is_some() && !is_loopback(listener.address()) {
                tracing::warn!("anyone who can reach the gateway can read the sampled responses: set --keys");
            }
        }
        self.versions.set_private(listener.is_private() || is_loopback(listener.address()));

        let routes = self.routes(extra_routes, listener.address())?;
        let server = server.with_body_limits(self.body_limits()).with_lame_duck(shutdown.clone());
        if !self.limits.rebalance_after.is_zero() {
            let rebalance = rebalance::run(self.registry.clone(), server.reconnector(), self.limits.rebalance_after);
            tokio::spawn(shutdown.clone().run_until_cancelled_owned(rebalance));
        }

        let name = format!("{} at {}", self.name, runtime::net::with_host_name(listener.address()));
        let store_totals = self.follow_runs(name.clone());
        let registered = self.versions.register(name, draining);
        // their last requests belong to the usage that is stored below
        let further_ports = async {
            draining.cancelled().await;
            self.further_ports.close();
            self.further_ports.wait().await;
        };
        let mut serving = pin!(join3(server.serve(listener, routes, draining.clone()), registered, further_ports));
        let drain_timeout = async {
            shutdown.cancelled().await;
            sleep(self.limits.lame_duck).await;
            draining.cancel();
            sleep(self.limits.drain).await;
        };
        tokio::select! {
            _ = &mut serving => {
                store_totals.await;
                return Ok(Ended::Finished);
            }
            () = drain_timeout => tracing::warn!("requests did not finish within limits.drain, abandoning them"),
        }

        aborted.cancel();
        // do not wait longer for clients that do not read their responses
        let _ = timeout(CLOSE_TIMEOUT, serving).await;
        store_totals.await;
        Ok(Ended::GaveUp)
    }

    /// Starts to share runs. The result stores the last scores and the usage: await it after the last request.
    fn follow_runs(&self, name: String) -> impl Future<Output = ()> {
        let stop = CancellationToken::new();
        let observer = self.observer();
        let served = move || observer.served_generations();
        self.scoring.runs.statistics.peers().own_process = self.versions.writer.number().to_string();
        let task =
            tokio::spawn(Arc::clone(&self.scoring.runs).follow(self.registry.clone(), name, served, stop.clone()));
        let stop = stop.drop_guard();
        async {
            drop(stop);
            let _ = tokio::join!(task, self.scoring.accounts.shut_down());
        }
    }

    /// Serves a further port beside that of [`serve`](Self::serve), until the gateway has drained. Requests without an
    /// `authorization` header get this one, but only to score.
    ///
    /// # Errors
    /// Returns an error if the reflection service rejects its own protocol.
    pub async fn serve_authorized(
        &self,
        server: Server,
        listener: Listener,
        authorization: HeaderValue,
    ) -> Result<(), ServeError> {
        let _open = self.further_ports.token();
        let authorize = map_request(move |mut request: Request| {
            if !guard::shows_activity(request.uri().path()) {
                request.headers_mut().entry(AUTHORIZATION).or_insert_with(|| authorization.clone());
            }
            std::future::ready(request)
        });
        let routes = self.routes(Routes::default(), listener.address())?.layer(authorize);

        let draining = &self.scoring.draining;
        let drain_timeout = async {
            draining.cancelled().await;
            sleep(self.limits.drain).await;
        };
        tokio::select! {
            () = server.with_body_limits(self.body_limits()).serve(listener, routes, draining.clone()) => {}
            () = drain_timeout => {}
        }
        Ok(())
    }

    /// Returns all routes: gRPC, HTTP dialects, the web page, and `extra_routes`. If keys are configured, each request
    /// needs one. `listen_address` determines which host names are accepted.
    ///
    /// # Errors
    /// Returns an error if the reflection service rejects its own protocol.
    pub(crate) fn routes(&self, extra_routes: Routes, listen_address: &str) -> Result<Router, ServeError> {
        let state = Arc::new(GatewayState {
            guess_log: conversation::GuessLog::default(),
            scoring: Arc::clone(&self.scoring),
            observer: self.observer(),
            versions: Arc::clone(&self.versions),
            dialects: self.dialects.clone(),
        });
        let grpc_routes = grpc::routes(&state, extra_routes)?.into_axum_router();
        let http_routes = http::routes(state, Hosts::new(&self.hosts, listen_address));
        let mut routes = grpc_routes.fallback(http::not_found).merge(http_routes);

        let accounts = &self.scoring.accounts;
        if accounts.requires_keys() {
            routes = routes.layer(from_fn_with_state(Arc::clone(accounts), guard::check));
        }
        // the last layer runs first, so preflight requests need no key
        if !self.dialects.origins.is_empty() {
            let origins: Arc<[String]> = self.dialects.origins.as_slice().into();
            routes = routes.layer(from_fn_with_state(origins, origins::handle_cors));
        }
        Ok(routes)
    }

    /// Returns the limits on the memory for clients' messages.
    fn body_limits(&self) -> BodyLimits {
        let accounts = Arc::clone(&self.scoring.accounts);
        let waiting_accounts = Arc::clone(&accounts);
        BodyLimits {
            max_message_bytes: self.limits.message,
            setting: "limits.message",
            budget_bytes: self.limits.queue_bytes,
            resolve_tenant: Arc::new(move |headers| accounts.memory_tenant(headers)),
            estimate_decoded_bytes: proto::estimate_decoded_bytes,
            report_wait: Arc::new(move |tenant| waiting_accounts.record_memory_wait(tenant)),
            is_control_path: |path| grpc::is_control_path(path) || http::is_control_path(path),
        }
    }
}

/// Starts the task that passes the changes of the registry to the tasks of all models.
fn follow_replicas(scoring: &ScoringService, observer: Observer, registry: Registry, stop: CancellationToken) {
    let mut aliases = Aliases::new();
    for model in scoring.backends() {
        // the name of one model wins over the alias of another
        for alias in model.aliases.iter().filter(|alias| !scoring.rewards.contains_key(*alias)) {
            aliases.insert(alias.clone(), model.name.clone());
        }
    }

    let cache = Arc::clone(&scoring.cache);
    let facts = Arc::clone(&observer.facts);
    let inspect = move |event: &discovery::Event| {
        // a replica that turns out to be faulty may have filled the cache with wrong scores
        if replicas::reports_fault(event) {
            cache.clear();
        }
    };

    let runners: Vec<_> = scoring.backends().map(|model| model.runner.clone()).collect();
    let publish = move |change: RegistryChange| {
        for runner in &runners {
            runner.send_event(Event::Registry(change.clone()));
        }
        if matches!(change, RegistryChange::Reset(_)) {
            observer.set_registry_read();
        }
    };
    let trust = scoring.accounts.trust.clone();
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        trust.until_trusted().await;
        replicas::follow(registry, publish, inspect, aliases, &facts).await;
    }));
}

/// Starts the tasks that clear the score cache when a URL of an engine leaves or returns. It may have computed with other
/// weights before it left, and may have other weights when it returns.
fn follow_engines(scoring: &ScoringService, stop: &CancellationToken) {
    for backend in scoring.backends().filter(|backend| backend.kind == proto::v1::ReplicaKind::Engine) {
        let cache = Arc::clone(&scoring.cache);
        let mut changes = backend.runner.watcher().changes();
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            let mut ready = 0;
            while changes.changed().await.is_ok() {
                let now_ready = changes.borrow().ready;
                if now_ready != ready {
                    cache.clear();
                }
                ready = now_ready;
            }
        }));
    }
}

// === impl ModelStarter ===

impl ModelStarter<'_> {
    /// Starts the tasks of all models. Returns the rewards by name.
    fn start_all(&self, options: &ServiceOptions) -> Result<BTreeMap<String, Arc<NamedReward>>, StartError> {
        let mut models = Vec::new();
        for served in &options.models {
            let backend = Arc::new(self.start(served)?);
            for reward in served.all_rewards() {
                models.push(Arc::new(Model::new(served, &reward, &backend, options.messages, &options.dialects)));
            }
        }

        let rewards = name_rewards(&models, options)?;
        for reward in rewards.values() {
            tokio::spawn(self.stop.clone().run_until_cancelled_owned(Arc::clone(reward).report_identity()));
        }
        Ok(rewards)
    }

    /// Starts the task of a model.
    fn start(&self, served: &ServedModel) -> Result<Backend, StartError> {
        if served.name.is_empty() || served.lengths.required == 0 {
            return Err(StartError::Model(served.name.clone()));
        }

        let name = Arc::<str>::from(served.name.as_str());
        let limits = QueueLimits {
            tokens: self.limits.queue_tokens,
            conversations: self.limits.queue_conversations,
            max_conversation_tokens: served.lengths.max.max(served.longest_reward()) as u64,
        };
        let encoder = Arc::new(served.encoder.clone().with_cache(self.prompt_cache_bytes));
        let handle = match served.engine.clone() {
            Some(engine) => {
                let (runner, handle) =
                    EngineRunner::new(name, engine, Arc::clone(&encoder), limits, Arc::clone(self.accounts));
                tokio::spawn(self.stop.clone().run_until_cancelled_owned(runner.run()));
                handle
            }
            None => self.start_for_replicas(served, name, limits),
        };
        Ok(Backend::new(served, encoder, handle, limits.max_request_tokens(), Arc::clone(&self.accounts.waits)))
    }

    fn start_for_replicas(&self, served: &ServedModel, name: Arc<str>, limits: QueueLimits) -> Handle {
        let Self { gateway_name: gateway, routing, protocol, .. } = *self;
        let terms = ReplicaRequirements {
            gateway: Arc::clone(gateway),
            model: Arc::clone(&name),
            vocab: served.vocab,
            max_conversation_tokens: served.lengths.required as u64,
            protocol,
        };
        let core = Core::new(Settings { limits, routing, step_tokens: DEFAULT_STEP_TOKENS }, terms);

        let dialer = Dialer {
            gateway: Arc::clone(gateway),
            protocol,
            adapter_rules: served.adapter_rules(),
            text_digest: served.text_digest.clone(),
            equivalent_text_digest: served.equivalent_text_digest.clone(),
            tool_template_digest: served.tool_template_digest.clone(),
            score_label: served.class_labels.as_ref().and_then(|labels| labels.required.clone()),
            network: self.network.clone(),
            trust: self.accounts.trust.clone(),
        };
        let (runner, handle) = Runner::new(name, core, Arc::clone(self.accounts), dialer);
        tokio::spawn(replicas::store_holds(self.registry.clone(), served.name.clone(), runner.proposals()));
        tokio::spawn(self.stop.clone().run_until_cancelled_owned(runner.run()));
        handle
    }
}
