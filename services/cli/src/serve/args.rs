//! Flags of the services. Flags take precedence over the settings file.

#![allow(rustdoc::broken_intra_doc_links, reason = "these doc comments are the text of --help, with brackets")]

use std::path::PathBuf;

use anyhow::{Result, anyhow, ensure};
use clap::builder::ArgPredicate;
use clap::{Subcommand, ValueEnum};
use conversation::MessageOptions;
use reward::{MissingReward, RewardOptions, RewardSpec};

use crate::args::{HubArgs, PolicyArg, ReplicaArgs, TypedFlags};
use crate::launch::ClusterArgs;
use crate::settings::{Flags, GatewaySettings, OutputKind, ServedSettings, Settings as _, ShardSettings};

/// Serve models from a single process
///
/// This needs neither etcd nor a settings file. The port opens when the first replica is ready.
///
///     assay up Skywork/Skywork-Reward-V2-Qwen3-0.6B
///     assay score --endpoint http://127.0.0.1:7600 --input conversations.jsonl
///
/// On four GPUs, two replicas with two ranks each, on GPUs 0 and 1, and 2 and 3:
///
///     assay up Skywork/Skywork-Reward-Gemma-2-27B-v0.2 \
///         --device cuda --tensor-parallel 2 --replicas 2
///
/// A reward for training, which a file defines; its URL is /get_reward?model=helpful:
///
///     assay up --reward helpful.toml --device cuda
///
/// A language model as a judge, for rows with a rubric:
///
///     assay up Qwen/Qwen3-4B --judge default
///
/// On every node of a Slurm job, as one cluster (see `assay wait`):
///
///     srun --ntasks="$SLURM_NNODES" --ntasks-per-node=1 --cpus-per-task=16 --mem=32G \
///         assay up MODEL --device cuda --replicas 8 --cluster "$PWD/job-$SLURM_JOB_ID"
///
/// For several models, list them as [[models]] in the file of --config.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment, visible_alias = "serve")]
#[command(after_help = "Example: assay up Skywork/Skywork-Reward-V2-Qwen3-0.6B", after_long_help = "")]
#[command(mut_arg("max_batch_tokens", |tokens| tokens
    .default_value_if("rewards", ArgPredicate::IsPresent, None)
    .default_value_if("config", ArgPredicate::IsPresent, None)))]
pub(crate) struct Up {
    #[command(flatten)]
    pub(crate) typed: TypedFlags,

    /// Reward file to serve: a model with its options, under the file's name without .toml. May be repeated
    ///
    /// Rewards of one model share its replicas. A call cannot change what the file sets.
    /// docs/reference/generated/keys.md lists the keys.
    #[arg(long = "reward", value_name = "FILE")]
    pub(super) rewards: Vec<PathBuf>,

    #[command(flatten)]
    pub(super) gateway: GatewayArgs,

    #[command(flatten)]
    pub(crate) hub: HubArgs,

    /// File with conversations and their expected scores, in JSON Lines; the server does not start with other scores
    /// [default: known_answers.jsonl in the model's folder, if there is one]
    #[arg(long, value_name = "FILE")]
    pub(crate) known_answers: Option<PathBuf>,

    /// Places from which `assay models` may load weights: absolute folders, and hf://OWNER for the hub [default: all]
    #[arg(long, value_name = "DIR|hf://OWNER,...", value_delimiter = ',')]
    pub(crate) permitted_sources: Vec<String>,

    #[command(flatten)]
    pub(crate) replicas: ReplicaArgs,

    /// Output of the model: score, from the reward head, or features, the input of the head [default: score, or labels with --judge]
    #[arg(long, value_enum, default_value_t, hide_default_value = true, value_name = "KIND")]
    pub(crate) output_kind: OutputKind,

    /// Let tenants reuse each other's cached prefixes. The time of a response then tells a tenant whether another one
    /// has sent the same text
    #[arg(long)]
    pub(crate) share_prefixes: bool,

    /// Address for clients and for the status page [default: from --config, or 127.0.0.1:7600]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) listen: Option<String>,

    /// Port for clients and for the status page; 0 selects a free one [default: from --config, or 7600]
    #[arg(long, value_name = "PORT", conflicts_with = "listen")]
    pub(crate) port: Option<u16>,

    /// Address for metrics and health; none disables them [default: from --config, or 127.0.0.1:7601; a free port if
    /// clients have another address than the default, and --port or --ready-file is set]
    #[arg(long, value_name = "HOST:PORT")]
    pub(crate) http: Option<String>,

    /// Settings of a gateway in a TOML file: limits, tenants, keys, tls, telemetry, a model and others. [registry] is
    /// ignored without --cluster, and [shards] is refused
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    /// File that gets the server's URL as its only line when the model serves; it is removed at the end
    #[arg(long, value_name = "FILE")]
    pub(crate) ready_file: Option<PathBuf>,

    /// Shut down when standard input is closed, so that the server ends with the program that has started it
    #[arg(long)]
    pub(crate) exit_with_stdin: bool,

    #[command(flatten)]
    pub(crate) job: ClusterArgs,
}

/// Start a gateway, which accepts conversations and sends them to the shards that etcd lists
///
///     assay gateway --model /models/reward --etcd http://10.0.0.1:2379,http://10.0.0.2:2379
///
/// Flags take precedence over --config. `assay config show gateway` prints all settings and their
/// defaults.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Gateway {
    /// File with settings, in TOML
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    #[command(flatten)]
    pub(super) gateway: GatewayArgs,

    #[command(flatten)]
    pub(crate) settings: Flags<GatewaySettings>,

    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

/// Start a shard worker, which runs ranks of a replica and computes scores for gateways
///
/// All ranks of a replica in one process:
///
///     assay shard --model /models/reward --replica a --tensor-parallel 2 --etcd http://10.0.0.1:2379
///
/// Or one rank in each of two processes, which find each other through etcd:
///
///     assay shard --model /models/reward --replica a --tensor-parallel 2 \
///         --ranks 0..1 --listen 10.0.0.5:7610 ...
///     assay shard --model /models/reward --replica a --tensor-parallel 2 \
///         --ranks 1..2 --listen 10.0.0.6:7610 ...
///
/// On GPUs each rank has its own. To run the second of two ranks on GPU 1 of its machine:
///
///     assay shard --model /models/reward --replica a --tensor-parallel 2 \
///         --ranks 1..2 --device cuda:1 ...
///
/// Flags take precedence over --config. `assay config show shard` prints all settings and their
/// defaults.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Shard {
    /// File with settings, in TOML
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,

    #[command(flatten)]
    pub(crate) settings: Flags<ShardSettings>,

    #[command(flatten)]
    pub(crate) hub: HubArgs,
}

/// The flags that `assay up` and `assay gateway` share.
#[derive(Debug, clap::Args)]
pub(super) struct GatewayArgs {
    #[command(flatten)]
    served: ServedSettings,

    /// Serve a language model as a judge: a file, or a built-in judge, which `assay judges` lists. With NAME= it is a
    /// further judge on the same replicas, and clients use NAME like the name of a model. May be repeated
    #[arg(long, value_name = "[NAME=]FILE|BUILT-IN", requires = "source")]
    judge: Vec<String>,

    /// Fallback reward that trainers' HTTP routes give to a response without a score [default: from --config, or
    /// raise]
    ///
    /// raise fails the request. lowest is the lowest reward of the rubric, or else the lowest score of the group in
    /// the same request. The fallback reward covers only what a response has caused, such as being too long. An outage
    /// or an invalid rubric stays an error. `missing=` in an address takes precedence.
    #[arg(long, value_name = "raise|lowest|NUMBER", allow_negative_numbers = true)]
    missing: Option<MissingReward>,

    /// File with the API keys that are accepted, as `assay keys` writes it [default: from --config, or no key is
    /// needed]
    #[arg(long, value_name = "FILE")]
    keys: Option<PathBuf>,

    #[command(flatten)]
    messages: MessageOptions,

    #[command(flatten)]
    policy: PolicyArg,

    /// Keep samples of prompts and responses in memory, and show them on the status page
    ///
    /// They take at most 32MiB, or samples.memory of --config. With API keys, only the keys of their tenant can read
    /// them. Without keys, everyone who can reach the gateway can.
    #[arg(long)]
    keep_samples: bool,
}

/// Check a settings file, or print all settings with their defaults
#[derive(Debug, clap::Args)]
pub(crate) struct Config {
    #[command(subcommand)]
    pub(crate) command: ConfigCommand,
}

/// The subcommands of `assay config`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Check a settings file and the files that it names, without starting anything
    Check {
        /// Service that the settings are for
        service: ServiceKind,
        /// File with the settings
        file: PathBuf,
    },
    /// Print all settings with their defaults, as TOML
    Show {
        /// Service to print the settings of
        service: ServiceKind,
    },
}

/// A service with settings.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum ServiceKind {
    /// assay gateway
    Gateway,
    /// assay shard
    Shard,
}

// === impl GatewayArgs ===

impl GatewayArgs {
    /// Applies these flags and `--log` to the settings, reads the reward files, and checks the result.
    pub(super) fn apply_to(&self, settings: &mut GatewaySettings, hub: &HubArgs, log: Option<&str>) -> Result<()> {
        if !self.served.model.source.is_empty() {
            settings.models = vec![self.with_judges(self.served.clone())?];
        }
        if let Some(file) = &self.keys {
            settings.keys.file = Some(file.clone());
            settings.keys.registry = false;
        }
        super::apply_flag(&mut settings.telemetry.log, log.map(str::to_owned));
        super::apply_flag(&mut settings.dialects.missing, self.missing);
        settings.samples.keep |= self.keep_samples;

        let hub = hub.options();
        let mut messages = self.messages;
        self.policy.apply_to(&mut messages.policy_format, &hub)?;
        settings.messages = messages.or(settings.messages);

        settings.read_rewards()?;
        let catalog = settings.catalog.get_or_insert_default();
        catalog.learn_policies(&hub)?;
        if self.served.model.source.is_empty() {
            catalog.limit_length(self.served.max_length);
        }
        let flags = RewardOptions { missing: self.missing, ..messages.into() };
        for reward in catalog.rewards.iter().map(RewardSpec::definition) {
            reward.check_call(&flags).map_err(|error| anyhow!(reward.locate(&error)))?;
        }
        settings.check()
    }

    /// Returns the model with the judges of the flags.
    fn with_judges(&self, mut served: ServedSettings) -> Result<ServedSettings> {
        for flag in &self.judge {
            // a path may contain `=`
            let is_path = flag.starts_with(['.', '/']);
            if let Some((name, source)) = flag.split_once('=').filter(|_| !is_path) {
                let earlier = served.judges.get_or_insert_default().insert(name.to_owned(), source.to_owned());
                ensure!(earlier.is_none(), "--judge: there are two judges called {name:?}");
            } else {
                let earlier = served.judge.replace(flag.clone());
                ensure!(earlier.is_none(), "--judge: only one judge has the model's name: pass --judge NAME={flag}");
            }
        }
        Ok(served)
    }
}
