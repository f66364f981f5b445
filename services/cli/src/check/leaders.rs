//! Checks that the leaders of replicas accept this gateway. It attaches as the gateway would, and disconnects at once.

use proto::shard::v1::attach_request::Message as Request;
use proto::shard::v1::attach_response::Message as Response;
use proto::shard::v1::leader_service_client::LeaderServiceClient;
use proto::shard::v1::{AttachRequest, GatewayHello, RankState, ReplicaWelcome};
use runtime::Network;
use runtime::net::{in_full, status_in_full};
use tokio::time::timeout;
use tokio_stream::StreamExt as _;

use super::RESPONSE_TIMEOUT;
use super::finding::Finding;
use super::site::{CheckedService, Rank, Site};
use crate::settings::STEP_TOKENS;

pub(super) async fn inspect(site: &Site) -> Vec<Finding> {
    let (Some(role), Some(ranks)) = (site.role(), site.ranks().await) else { return Vec::new() };
    let CheckedService::Gateway(settings, _) = role else { return Vec::new() };
    let Ok(network) = role.to_workers() else { return Vec::new() }; // the certificates check reports it
    // the workers check reports unreachable workers
    let health = site.health().await;
    let answers = |rank: &&Rank| health.get(&rank.record.address).is_some_and(Result::is_ok);
    let mut findings = Vec::new();
    for ((name, model), served) in role.models().zip(&settings.models) {
        let Ok(model) = model else { continue }; // the model check reports it
        let Ok(digest) = model.text_digest() else { continue };
        let limit = model.main.config.max_positions.min(STEP_TOKENS.get());
        let longest = served.max_length.map_or(limit, usize::from) as u64;
        let serves = |rank: &&Rank| rank.number == 0 && rank.record.state() == RankState::Serving;
        for leader in ranks.iter().filter(serves).filter(answers).filter(|rank| rank.record.model == name) {
            let hello = GatewayHello {
                protocol: Some(protocol::Versions::CURRENT.into()),
                gateway: format!("{} (assay check)", settings.name),
                epoch: leader.record.epoch,
                text_digest: digest.clone(),
                adapter_rules: model.adapter_rules().into_iter().collect(),
                demands: true,
                leader: leader.holder.number().to_be_bytes().to_vec(),
            };
            let greeted = timeout(RESPONSE_TIMEOUT, greet(&network, &leader.record.address, hello)).await;
            let greeted = greeted.unwrap_or_else(|_| Err("no response".to_owned()));
            findings.push(judge(&leader.replica, greeted, longest));
        }
    }
    findings
}

/// Attaches to a leader as a gateway, and returns its welcome.
async fn greet(network: &Network, address: &str, hello: GatewayHello) -> Result<ReplicaWelcome, String> {
    let channel = network.dial(address, RESPONSE_TIMEOUT).await.map_err(|error| in_full(&error))?;
    // keep the stream open: its end would mean that the gateway leaves
    let hello = AttachRequest { message: Some(Request::Hello(hello)) };
    let requests = tokio_stream::once(hello).chain(tokio_stream::pending());
    let said = |status: tonic::Status| status_in_full(&status);
    let mut answers = LeaderServiceClient::new(channel).attach(requests).await.map_err(said)?.into_inner();
    match answers.message().await.map_err(said)?.and_then(|first| first.message) {
        Some(Response::Welcome(welcome)) => Ok(welcome),
        _ => Err("it sent no welcome".to_owned()),
    }
}

/// Returns the finding for a leader's response. `longest` is the gateway's maximum number of tokens in a conversation.
fn judge(replica: &str, greeted: Result<ReplicaWelcome, String>, longest: u64) -> Finding {
    match greeted {
        Ok(welcome) if welcome.step_tokens < longest => Finding::wrong(
            format!("{replica}: its steps hold {} tokens, but conversations may have {longest}", welcome.step_tokens),
            "lower max_length of the gateway, or raise max_batch_tokens of the shards \
             (docs/runbook.md#assayhasnoreplica)",
        ),
        Ok(welcome) => {
            Finding::ok(format!("{replica}: accepts this gateway, with protocol version {}", welcome.protocol))
        }
        Err(reason) => Finding::wrong(
            format!("{replica}: refuses this gateway: {reason}"),
            "both need the same config, tokenizer and template, and adjacent versions of Assay \
             (docs/runbook.md#assayhasnoreplica)",
        ),
    }
}

#[cfg(test)]
mod tests;
