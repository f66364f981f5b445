//! Checks that the leaders of replicas accept this gateway. It attaches as the gateway would, and disconnects at once.

use gateway::LengthLimits;
use proto::shard::v1::attach_request::Message as Request;
use proto::shard::v1::attach_response::Message as Response;
use proto::shard::v1::leader_service_client::LeaderServiceClient;
use proto::shard::v1::{AttachRequest, GatewayHello, RankState, ReplicaWelcome};
use runtime::Network;
use runtime::net::{error_with_causes, status_with_causes};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

use super::RESPONSE_TIMEOUT;
use super::deployment::{Deployment, Rank};
use super::finding::Finding;
use super::service::CheckedService;
use crate::settings::DEFAULT_STEP_TOKENS;

pub(super) async fn inspect(deployment: &Deployment) -> Vec<Finding> {
    let (Some(service), Some(ranks)) = (deployment.service(), deployment.ranks().await) else { return Vec::new() };
    let CheckedService::Gateway(settings, _) = service else { return Vec::new() };
    let Ok(network) = service.worker_network() else { return Vec::new() }; // the certificates check reports it

    // The workers check reports unreachable workers.
    let health = deployment.health().await;
    let is_reachable = |rank: &&Rank| health.get(&rank.record.address).is_some_and(Result::is_ok);
    let is_serving_leader = |rank: &&Rank| rank.number == 0 && rank.record.state() == RankState::Serving;
    let leaders: Vec<_> = ranks.iter().filter(is_serving_leader).filter(is_reachable).collect();

    let mut findings = Vec::new();
    for ((name, model), served) in service.open_models().zip(settings.models_with_replicas()) {
        let Ok(model) = model else { continue }; // the model check reports it
        let Ok(digest) = model.text_digest() else { continue };
        let max_length = served.settings.max_length.map(usize::from);
        let lengths = LengthLimits::new(max_length, model.main.default_limit, DEFAULT_STEP_TOKENS.get());

        for leader in leaders.iter().filter(|leader| leader.record.model == name) {
            let hello = GatewayHello {
                protocol: Some(protocol::Versions::CURRENT.into()),
                gateway: format!("{} (assay check)", settings.name),
                epoch: leader.record.epoch,
                text_digest: digest.clone(),
                equivalent_text_digest: String::new(),
                tool_template_digest: Some(model.tool_template_digest()),
                adapter_rules: model.adapter_rules().into_iter().collect(),
                promoted: None,
                reads_normalization: true,
                leader: leader.holder.number().to_be_bytes().to_vec(),
            };

            let response = timeout(RESPONSE_TIMEOUT, attach(&network, &leader.record.address, hello)).await;
            let response = response.unwrap_or_else(|_| Err("no response".to_owned()));
            findings.push(judge_leader(&leader.replica, response, lengths));
        }
    }
    findings
}

/// Attaches to a leader as a gateway, and returns its welcome.
async fn attach(network: &Network, address: &str, hello: GatewayHello) -> Result<ReplicaWelcome, String> {
    let channel = network.dial(address, RESPONSE_TIMEOUT).await.map_err(|error| error_with_causes(&error))?;

    // The stream stays open: its end would mean that the gateway leaves.
    let hello = AttachRequest { message: Some(Request::Hello(hello)) };
    let requests = tokio_stream::once(hello).chain(tokio_stream::pending());

    let describe = |status: tonic::Status| status_with_causes(&status);
    let mut responses = LeaderServiceClient::new(channel).attach(requests).await.map_err(describe)?.into_inner();
    match responses.message().await.map_err(describe)?.and_then(|first| first.message) {
        Some(Response::Welcome(welcome)) => Ok(welcome),
        _ => Err("it sent no welcome".to_owned()),
    }
}

/// Returns the finding for a leader's response to a gateway with these limits.
fn judge_leader(replica: &str, response: Result<ReplicaWelcome, String>, lengths: LengthLimits) -> Finding {
    let held = |welcome: &ReplicaWelcome| welcome.max_tokens.max(welcome.step_tokens) as usize;
    match response {
        Ok(welcome) if held(&welcome) < lengths.default => {
            let holder =
                if welcome.max_tokens > welcome.step_tokens { "its prefix cache holds" } else { "its steps hold" };
            let text = format!(
                "{replica}: {holder} {} tokens, but conversations may have {}",
                held(&welcome),
                lengths.default
            );
            let hint = "lower max_length of the gateway, or raise prefix_cache or max_batch_tokens of the shards \
                        (docs/runbook.md#assayhasnoreplica)";
            Finding::error(text, hint)
        }
        Ok(welcome) => {
            Finding::ok(format!("{replica}: accepts this gateway, with protocol version {}", welcome.protocol))
        }
        Err(reason) => Finding::error(
            format!("{replica}: refuses this gateway: {reason}"),
            "both need the same config, tokenizer and template, and adjacent versions of Assay \
             (docs/runbook.md#assayhasnoreplica)",
        ),
    }
}

#[cfg(test)]
mod tests;
