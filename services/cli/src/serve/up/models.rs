//! Plans the cluster that the flags of `assay up` ask for.

use std::sync::Arc;

use anyhow::Result;
use tokio::task::spawn_blocking;

use crate::cluster_plan::{ClusterPlan, ClusterPurpose, ClusterSpec};
use crate::serve::args::Up;
use crate::settings::{ShardSettings, WeightsSpec};

/// Locates the models, and reads their small files. The names of the replicas are `prefix` and a number.
pub(super) async fn open_models(args: Arc<Up>, models: Vec<WeightsSpec>, prefix: String) -> Result<ClusterPlan> {
    // A download blocks its thread, and must not delay a shutdown.
    spawn_blocking(move || cluster_spec(&args, &models, prefix)?.plan()).await?
}

fn cluster_spec<'a>(args: &'a Up, settings: &'a [WeightsSpec], prefix: String) -> Result<ClusterSpec<'a>> {
    let mut models = Vec::new();
    for model in settings {
        let spec = match model.settings.engine {
            Some(_) => model.spec(),
            None => model.spec().with_output(args.output_kind.for_judge(model.has_judge())?.into()),
        };
        models.push((model, spec));
    }

    Ok(ClusterSpec {
        models,
        process: ShardSettings {
            replica: prefix,
            known_answers: args.known_answers.clone(),
            share_prefixes: args.share_prefixes,
            permitted_sources: args.permitted_sources.clone(),
            ..ShardSettings::default()
        },
        replicas: &args.replicas,
        typed: &args.typed,
        hub: args.hub.options(),
        purpose: if args.exit_with_stdin { ClusterPurpose::ChildServer } else { ClusterPurpose::Server },
    })
}
