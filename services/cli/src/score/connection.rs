//! The source of scores that the flags select: remote gateways, or a gateway with replicas in this process.

use std::fs::{self, Metadata};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use assembly::ModelSpec;
use client::{Client, Endpoint, Endpoints, RequestParams};
use conversation::{ModelNeeds, ReadOptions, RowReader};
use job::{JobRow, JobSummary, RowSink, ScoreStats, ScoringJob};
use judge::{Judge, PairRule};
use model::Output;
use proto::v1;
use shard::StepCounters;

use super::hints::{explain_client_error, explain_job_error};
use super::local_cluster::{LocalCluster, LocalPlan};
use crate::args::{GenerationArg, LimitArgs, ScoringArgs};
use crate::connection::TOO_LONG_HINT;
use crate::settings::{ModelChoices, ServedSettings};

/// Timeout of the request that checks `--step-token`.
const STEP_TOKEN_TIMEOUT: Duration = Duration::from_secs(10);

/// A checked choice of the source. Nothing has been loaded or connected yet.
pub(crate) struct ConnectionPlan {
    /// The time at which work on the model began, downloads included.
    pub(super) created: Instant,
    /// The length that a flag or a reward file names.
    pub(super) max_length: Option<usize>,
    /// The files of the reward, its judges and its known answers, which no output may overwrite.
    pub(super) reward_files: Vec<Metadata>,
    /// The columns of the checks in a reward file. A gateway in this process does not know them.
    pub(super) check_columns: Vec<String>,
    options: client::Options,
    source: PlannedSource,
}

enum PlannedSource {
    Local(Box<LocalPlan>),
    Remote(Vec<Endpoint>),
}

/// The running source of scores.
pub(crate) enum ScoreConnection {
    Local(Box<LocalCluster>),
    Remote,
}

// === impl ConnectionPlan ===

impl ConnectionPlan {
    /// Checks the flags, and reads the files that they name. A gateway is asked for the model `spec.source`.
    pub(crate) fn new(args: &ScoringArgs, spec: &ModelSpec) -> Result<Self> {
        let created = Instant::now();
        let mut options = client::Options {
            request_options: request_options(&spec.source, &args.limits),
            tenant: args.remote.tenant.clone(),
            timeout: args.remote.timeout,
            progress_timeout: args.remote.retry_for,
            features: spec.readout.output == Output::Features,
            mixed_versions: args.remote.mixed_versions,
            // the rows of a benchmark or a training must not depend on the memory of a machine
            has_fixed_limit: true,
            ..client::Options::default()
        };

        let source = if args.remote.has_endpoint() {
            ensure!(
                args.readout.judge.is_none(),
                "--judge cannot be used with --endpoint: pass it where the model is served, and name the served judge \
                 with --model"
            );
            ensure!(
                args.spec().readout == assembly::ReadoutSpec::default(),
                "the choices of a model ({}) cannot be used with --endpoint: set them where the model is served",
                Vec::from_iter(ModelChoices::ids().iter().map(|id| format!("--{}", id.as_str().replace('_', "-"))))
                    .join(", ")
            );
            PlannedSource::Remote(args.remote.gateways().endpoints()?)
        } else {
            let cluster = LocalPlan::new(args, spec)?;
            cluster.adapt_client(&mut options);
            PlannedSource::Local(Box::new(cluster))
        };

        let rewards = args.catalog.uses().flat_map(|model| &model.definition.file);
        let of_parts = args.catalog.weights().into_iter().flat_map(|weights| weights.scoring_spec().judges);
        let judges = of_parts.chain(spec.judges.clone()).map(|judge| fs::metadata(&judge.source));
        let answers = args.catalog.models.iter().filter_map(ServedSettings::known_answers_file).map(fs::metadata);
        let reward_files =
            rewards.map(|file| fs::metadata(&file.path)).chain(judges).chain(answers).flatten().collect();
        let checks = args.catalog.unused_checks.iter();
        let check_columns = checks.filter_map(|check| check.source.column()).map(str::to_owned).collect();
        Ok(Self {
            created,
            max_length: args.limits.max_length.map(usize::from),
            reward_files,
            check_columns,
            options,
            source,
        })
    }

    /// Keeps its scores out of the tenant's run.
    pub(crate) fn for_evaluation(mut self) -> Self {
        self.options.is_evaluation = true;
        self
    }

    /// Scores with the generation that the flag names.
    pub(crate) fn with_generation(mut self, flag: GenerationArg) -> Result<Self> {
        if let Some(generation) = flag.generation {
            // clap does not require --endpoint beside a flag that conflicts with it
            ensure!(matches!(self.source, PlannedSource::Remote(_)), "--generation needs --endpoint");
            self.options.request_options.generation = generation.get();
        }
        Ok(self)
    }

    /// Normalizes scores if `normalize` is true, and reads scores after each `step_token`.
    pub(super) fn with_options(mut self, normalize: bool, step_token: Option<&str>) -> Self {
        self.options.request_options.normalize = normalize;
        self.options.request_options.step_token = step_token.unwrap_or_default().to_owned();
        self
    }

    /// Without `--max-length`, accepts conversations of any length that a replica holds.
    pub(crate) fn with_long_conversations(mut self) -> Self {
        self.options.has_fixed_limit = false;
        if let PlannedSource::Local(cluster) = &mut self.source {
            cluster.accept_long_conversations();
        }
        self
    }

    /// Returns a plan for a second connection to the same gateways; `None` if the model runs in this process.
    pub(super) fn clone_remote(&self) -> Option<Self> {
        let PlannedSource::Remote(endpoints) = &self.source else { return None };
        Some(Self {
            reward_files: self.reward_files.clone(),
            check_columns: self.check_columns.clone(),
            options: self.options.clone(),
            source: PlannedSource::Remote(endpoints.clone()),
            ..*self
        })
    }

    /// Returns the kind of values that the model computes.
    pub(super) fn output(&self) -> v1::Output {
        if self.options.features { v1::Output::Features } else { v1::Output::Score }
    }

    pub(super) fn accepts_mixed_versions(&self) -> bool {
        self.options.mixed_versions
    }

    /// Returns the judge, if one runs in this process.
    pub(crate) fn judge(&self) -> Option<&Judge> {
        match &self.source {
            PlannedSource::Local(cluster) => cluster.judge(),
            PlannedSource::Remote(_) => None,
        }
    }

    /// Returns the number format of the model, if it runs in this process.
    #[cfg_attr(not(feature = "research"), expect(dead_code, reason = "only `assay eval` records it"))]
    pub(crate) fn dtype(&self) -> Option<String> {
        match &self.source {
            PlannedSource::Local(cluster) => cluster.dtype(),
            PlannedSource::Remote(_) => None,
        }
    }

    /// Returns the digests of the files that the remote gateways serve, once a replica is ready. A gateway tells them only
    /// to a caller that may manage its models.
    #[cfg(feature = "research")]
    pub(crate) async fn served_digests(self) -> Result<Vec<String>> {
        let PlannedSource::Remote(endpoints) = &self.source else { return Ok(Vec::new()) };
        let mut endpoints = Endpoints::new(endpoints.clone())?;
        let (client, _) = self.connect().await?;

        let mut versions = Vec::new();
        for _ in 0..endpoints.count() {
            if let Ok(gateway) = endpoints.dial().await
                && let Ok(listing) = gateway.list_versions(&client.model().name).await
            {
                versions.extend(listing.versions.unwrap_or_default().versions);
            }
        }
        versions.retain(|version| version.is_served && !version.digest.is_empty());
        Ok(versions.into_iter().map(|version| version.digest).collect())
    }

    /// Loads the model if it runs in this process, and connects to the gateway.
    pub(crate) async fn connect(self) -> Result<(Client, ScoreConnection)> {
        let (endpoints, connection) = match self.source {
            PlannedSource::Remote(endpoints) => (endpoints, ScoreConnection::Remote),
            PlannedSource::Local(plan) => {
                let (cluster, endpoint) = plan.start().await?;
                (vec![endpoint], ScoreConnection::Local(Box::new(cluster)))
            }
        };

        let options = self.options.request_options.clone();
        let mut client = Client::connect(endpoints.clone(), self.options).await.map_err(explain_client_error)?;
        if options.generation > 0 {
            client.describe_generation().await.map_err(explain_client_error)?;
        }
        // a gateway in this process has logged them
        if matches!(connection, ScoreConnection::Remote) {
            client.model().warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
        }
        if !options.step_token.is_empty() {
            check_step_token(endpoints, options).await?;
        }
        Ok((client, connection))
    }
}

/// Asks a gateway if it accepts the step token, which would otherwise fail in each row. Other errors are left to the job.
async fn check_step_token(endpoints: Vec<Endpoint>, options: v1::Options) -> Result<()> {
    let mut endpoints = Endpoints::new(endpoints)?;
    let params = RequestParams { options, timeout: Some(STEP_TOKEN_TIMEOUT), ..RequestParams::default() };

    for _ in 0..endpoints.count() {
        let Ok(gateway) = endpoints.dial().await else { continue };
        let item = v1::Item::from(v1::item::Input::Text("a".to_owned()));
        if let Err(status) = gateway.tokenize(vec![item], &params).await
            && let Some(problem) = client::field_problem(&status, "options.step_token")
        {
            bail!("--step-token: {problem}");
        }
        break;
    }
    Ok(())
}

/// Returns the options of a request in the protocol.
pub(crate) fn request_options(model: &str, limits: &LimitArgs) -> v1::Options {
    limits.reward_options().to_wire(v1::Options { model: model.to_owned(), ..v1::Options::default() })
}

/// Returns a reader that reads these columns as the client's gateway would.
pub(crate) fn row_reader(client: &Client, columns: Vec<(String, String)>) -> RowReader {
    let model = client.model();
    let messages = client.reward_options().messages;
    let compares = model.compares_responses;
    let needs = match serde_json::from_str::<PairRule>(&model.pair_rule) {
        Ok(rule) => rule.into_needs(compares, messages.rubric_lines),
        // only judges have a rule
        Err(_) if compares => ModelNeeds::Group,
        Err(_) => ModelNeeds::Single,
    };
    let options = ReadOptions { skips_prompt: model.skips_prompt, ..messages.reading() };
    RowReader::new(columns, options, if model.keeps_groups { needs.keeping_groups() } else { needs })
}

// === impl ScoreConnection ===

impl ScoreConnection {
    /// Scores all rows and passes them to `sink`. Ends early if the model in this process fails.
    pub(crate) async fn run<T: Send + 'static>(
        &mut self,
        client: Client,
        rows: impl Iterator<Item = JobRow<T>> + Send + 'static,
        sink: &mut impl RowSink<Tag = T>,
    ) -> Result<JobSummary> {
        match self {
            Self::Remote => ScoringJob::new(client, TOO_LONG_HINT).run(rows, sink).await.map_err(explain_job_error),
            Self::Local(cluster) => {
                let job = ScoringJob::new(client, cluster.too_long_hint);
                tokio::select! {
                    result = job.run(rows, sink) => result.map_err(explain_job_error),
                    error = cluster.failed() => Err(error),
                }
            }
        }
    }

    /// Returns the counters of the replicas in this process.
    pub(crate) fn counters(&self) -> Vec<Arc<StepCounters>> {
        match self {
            Self::Remote => Vec::new(),
            Self::Local(cluster) => cluster.computed.clone(),
        }
    }

    /// Fills in the stats that only this source knows.
    pub(super) fn complete_stats(&self, stats: &mut ScoreStats, summary: JobSummary) {
        match self {
            Self::Remote => stats.resent = Some(summary.resent),
            Self::Local(cluster) => cluster.report_work(stats),
        }
    }

    /// Stops a model in this process and waits until it has freed its device. After a failure this may wait forever.
    pub(crate) async fn shut_down(self) {
        if let Self::Local(cluster) = self {
            cluster.shut_down().await;
        }
    }
}
