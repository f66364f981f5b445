//! Flags of `assay models`.

use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use proto::v1::ChangeVersionsRequest;

use crate::args::{EndpointArgs, LimitArgs, TypedFlags, parse_column, parse_duration};

/// Load, promote and roll back the weights of a model while it serves
///
///     assay models load /models/step-2000
///     assay models promote 2
///     assay models rollback
///
/// Replicas load a version beside the one that is served. All gateways switch to a promoted version
/// at the same point, and no call gets scores of both. With API keys, this needs a key created with
/// --manages-models. Without them, the gateway must listen on a loopback address.
#[derive(Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub(crate) struct Models {
    #[command(subcommand)]
    pub(crate) command: ModelsCommand,
}

/// The subcommands of `assay models`.
#[derive(Debug, Subcommand)]
pub(crate) enum ModelsCommand {
    /// List the versions that replicas hold, and the latest changes; of all models without --model
    List {
        #[command(flatten)]
        target: ServedModel,
        /// Print JSON: an object, or a list of them for several models
        #[arg(long)]
        json: bool,
    },
    /// Load a version beside the one that is served, and wait until all replicas have it
    Load {
        #[command(flatten)]
        target: ServedModel,
        #[command(flatten)]
        weights: WeightsArgs,
        /// Serve it as soon as all replicas have it
        #[arg(long)]
        promote: bool,
        /// Load it instead of the version that is served, one replica after another, and serve it
        ///
        /// For replicas whose memory holds only one version. The served version stays until half of the replicas have the
        /// new one. If a replica cannot load it, all roll back.
        #[arg(long)]
        replace: bool,
        /// Replace the served version even if a pinned API key has had its scores in the last ten minutes
        #[arg(long, requires = "replace")]
        force: bool,
        #[command(flatten)]
        expect: ExpectArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Serve a version that replicas have loaded
    Promote {
        #[command(flatten)]
        target: ServedModel,
        /// Generation of the version, as `load` and `list` show it
        generation: u64,
        #[command(flatten)]
        expect: ExpectArgs,
    },
    /// Serve the version that was served before the last promotion; a second rollback changes nothing
    Rollback {
        #[command(flatten)]
        target: ServedModel,
        #[command(flatten)]
        expect: ExpectArgs,
    },
    /// Compare a loaded version with the one that is served, on live traffic or on a file
    ///
    /// Conversations of clients are scored again with the loaded version, in the background. Clients get the scores of the
    /// served version as always, and nothing is charged. Ctrl-C ends the comparison. It covers the traffic of one gateway.
    Compare {
        #[command(flatten)]
        target: ServedModel,
        /// Generation of the loaded version
        generation: u64,
        #[command(flatten)]
        limits: ComparisonLimits,
        #[command(flatten)]
        file: FileComparison,
        /// Print one JSON object at the end
        #[arg(long)]
        json: bool,
    },
    /// Score the conversations of a file with a loaded version, and check the scores
    ///
    /// The expected scores are those that `assay score --with-input` has written, or the column `expected`. Without them,
    /// the scores are compared with those of the served version, which must be another one. The exit status is 1 if a
    /// difference is above --tolerance, or if a conversation has no reward.
    Verify {
        #[command(flatten)]
        target: ServedModel,
        /// Generation of the loaded version
        generation: u64,
        #[command(flatten)]
        check: VerifyArgs,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
    },
    /// Free the memory of a version that is not served
    Unload {
        #[command(flatten)]
        target: ServedModel,
        /// Generation of the version
        generation: u64,
        /// Unload it even if a pinned API key has had its scores in the last ten minutes
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Free the memory of all versions until `wake`; requests wait meanwhile
    Sleep {
        #[command(flatten)]
        target: ServedModel,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Load the versions again, and wait until all replicas are ready, except broken ones
    Wake {
        #[command(flatten)]
        target: ServedModel,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Serve the weights that a file names: load, promote, and unload the rest
    ///
    /// The file has a table for each model, with the weights to serve. If they are served already,
    /// nothing happens, so the command can run after each change of the file:
    ///
    ///     [skywork]
    ///     source = "/models/step-2000"      # a folder, or owner/name on the hub
    ///     adapter = "/models/helpful-v3"    # optional
    ///
    /// The exit status is 3 if a retry cannot help: the file, the key or the weights are wrong.
    /// It is 2 if a retry may help: a gateway, etcd or the replicas are down, the model sleeps, the
    /// time is over, someone else has promoted meanwhile, or --replace would stop a pinned API key.
    ///
    /// An empty table stands for the weights of the replicas' settings.
    #[command(verbatim_doc_comment)]
    Apply {
        #[command(flatten)]
        gateways: EndpointArgs,
        /// File with the weights to serve, in TOML
        file: PathBuf,
        /// Load new weights instead of the served ones, one replica after another, as `load --replace` does
        #[arg(long)]
        replace: bool,
        #[command(flatten)]
        wait: WaitArgs,
    },
}

/// The condition of a change.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct ExpectArgs {
    /// Refuse the change unless this generation is served
    #[arg(long, value_name = "GENERATION")]
    pub(crate) expect: Option<NonZeroU64>,
}

/// The time limit of a command that waits for replicas.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct WaitArgs {
    /// Time after which the command stops to wait for replicas, such as 90s or 10m; they go on
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

/// A model of a gateway.
#[derive(Debug, clap::Args)]
pub(crate) struct ServedModel {
    /// Name of a model, a reward or a part at the gateway; needed only if its rewards have several models
    #[arg(long, value_name = "NAME", default_value = "", hide_default_value = true)]
    pub(crate) model: String,

    #[command(flatten)]
    pub(crate) gateways: EndpointArgs,
}

/// The extent of a comparison on live traffic.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ComparisonLimits {
    /// Share of the conversations to compare
    #[arg(long, value_name = "PERCENT", default_value = "5%", value_parser = parse_share)]
    pub(crate) share: f64,

    /// Number of conversations after which the comparison ends
    #[arg(long, value_name = "N", default_value = "1000")]
    pub(crate) conversations: NonZeroU64,

    /// Time after which the comparison ends, such as 30s or 10m
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    pub(crate) duration: Duration,
}

/// A comparison on the groups of a file.
#[derive(Debug, Clone, clap::Args)]
#[command(group(ArgGroup::new("of_input").multiple(true).requires("input").args(["show", "columns"]).args(LimitArgs::ids())))]
pub(crate) struct FileComparison {
    /// Compare on this file instead of live traffic, and show the groups whose winner changes
    ///
    /// It has rows as for `assay score`, such as the samples that the status page downloads. Both versions score them,
    /// and both calls are charged.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["share", "conversations", "duration"])]
    pub(crate) input: Option<PathBuf>,

    /// Number of changed groups to show, the clearest first
    #[arg(long, value_name = "N", default_value = "10")]
    pub(crate) show: usize,

    /// Column to read instead of the default one, such as prompt=question
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = parse_column)]
    pub(crate) columns: Vec<(String, String)>,

    #[command(flatten)]
    pub(crate) limits: LimitArgs,
}

/// The conversations of a check, and the accepted differences.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    pub(crate) typed: TypedFlags,

    /// File or folder with conversations, as for `assay score`
    pub(crate) file: PathBuf,

    /// Maximum accepted difference between two scores. Without this flag, a row's column `tolerance` applies, and the
    /// column `expected` is judged like known answers
    #[arg(long, value_name = "DIFFERENCE", default_value = "0.001")]
    pub(crate) tolerance: f64,

    /// Column to read instead of the default one, such as prompt=question
    #[arg(long = "column", value_name = "NAME=COLUMN", value_parser = parse_column)]
    pub(crate) columns: Vec<(String, String)>,
}

/// The weights to load.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct WeightsArgs {
    /// Checkpoint: a folder on the machines of the replicas, or owner/name on the hub [default: the base that
    /// --adapter names, or else the model of their settings]
    #[arg(value_name = "DIR|OWNER/NAME", default_value = "", hide_default_value = true, required_unless_present_any = ["adapter", "generation"])]
    pub(crate) source: String,

    /// LoRA adapter for it
    #[arg(long, value_name = "DIR|OWNER/NAME", default_value = "", hide_default_value = true)]
    pub(crate) adapter: String,

    /// Digest that the files must have, as `assay inspect` prints it [default: any]
    #[arg(long, value_name = "DIGEST", default_value = "", hide_default_value = true)]
    pub(crate) digest: String,

    /// Generation of the version [default: the next free number]
    #[arg(long, value_name = "N", default_value = "0", hide_default_value = true)]
    pub(crate) generation: u64,
}

// === impl WeightsArgs ===

impl WeightsArgs {
    /// Returns a request that names the weights.
    pub(super) fn request(&self) -> ChangeVersionsRequest {
        let Self { source, adapter, digest, generation } = self.clone();
        ChangeVersionsRequest { generation, source, adapter, digest, ..ChangeVersionsRequest::default() }
    }
}

/// Parses a share: a percentage such as `5%`, or a number such as `0.05`.
fn parse_share(text: &str) -> Result<f64, String> {
    let share = match text.strip_suffix('%') {
        Some(percent) => percent.trim().parse::<f64>().map(|percent| percent / 100.0),
        None => text.parse(),
    };
    let share = share.ok().filter(|share| *share > 0.0 && *share <= 1.0);
    share.ok_or_else(|| "expected a percentage above 0 such as 5%, or a number up to 1 such as 0.05".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_share_is_a_percentage_or_a_number() {
        assert_eq!((parse_share("5%"), parse_share("0.5"), parse_share("100%")), (Ok(0.05), Ok(0.5), Ok(1.0)));
        for invalid in ["0", "0%", "5", "-1%", "101%", "NaN", "", "%"] {
            assert!(parse_share(invalid).is_err(), "{invalid:?}");
        }
    }
}
