//! A link to the leader of a replica for one epoch: dials, sends a hello, and passes on messages in both directions.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use discovery::{Fault, Trust};
use dispatch::{Event, LinkError, LinkId, RankHolder, StepTime, TenantId, Welcome};
use proto::shard::v1::attach_request::Message as Request;
use proto::shard::v1::attach_response::Message as Response;
use proto::shard::v1::leader_service_client::LeaderServiceClient;
use proto::shard::v1::{self as wire, AttachRequest, AttachResponse, GatewayHello};
use protocol::{CostModel, PrefixChanges, Versions};
use runtime::Network;
use runtime::net::{error_with_causes, status_with_causes};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Code, Status, Streaming};

use super::convert::{self, Outgoing};

/// Opens links to the replicas of one model.
pub(crate) struct Dialer {
    pub(crate) gateway: Arc<str>,
    pub(crate) protocol: Versions,
    pub(crate) text_digest: String,
    pub(crate) equivalent_text_digest: String,
    pub(crate) tool_template_digest: String,
    /// A digest of the rules of each adapter that is not encoded like the model.
    pub(crate) adapter_rules: HashMap<String, String>,
    /// The label that must be the replica's score.
    pub(crate) score_label: Option<String>,
    pub(crate) network: Network,
    pub(crate) trust: Trust,
}

/// The facts from the registry with which a link is opened.
pub(crate) struct LinkTarget {
    pub(crate) leader: RankHolder,
    /// The generation of the model that is promoted.
    pub(crate) promoted: Option<u64>,
}

/// Timeout for connecting to a replica and receiving its welcome.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size in bytes of a message from a replica.
const MAX_MESSAGE_BYTES: usize = 64 << 20;

// === impl Dialer ===

impl Dialer {
    /// Opens a link to a leader in this epoch, sends what arrives in `outgoing`, and passes the leader's messages to
    /// `on_event`. Returns the reason when the link ends.
    pub(crate) async fn run(
        &self,
        link: LinkId,
        target: &LinkTarget,
        outgoing: mpsc::UnboundedReceiver<Outgoing>,
        on_event: impl Fn(Event),
    ) -> LinkError {
        tokio::select! {
            biased;
            // the gateway may have chosen the wrong weights
            () = self.trust.until_outdated() => LinkError::Unreachable(Fault::DataLost.to_string()),
            Err(reason) = self.forward_messages(link, target, outgoing, on_event) => reason,
        }
    }

    async fn forward_messages(
        &self,
        link: LinkId,
        target: &LinkTarget,
        outgoing: mpsc::UnboundedReceiver<Outgoing>,
        on_event: impl Fn(Event),
    ) -> Result<Infallible, LinkError> {
        let handshake = timeout(CONNECT_TIMEOUT, self.handshake(target, outgoing)).await;
        let (mut responses, welcome) = handshake.map_err(|_| LinkError::WelcomeTimeout)??;
        if let (Some(wanted), Some(found)) = (&self.score_label, welcome.output_names.first())
            && wanted != found
        {
            return Err(LinkError::Incompatible(format!(
                "its score_label is {found}, and the reward file's is {wanted}: give shards the gateway's reward files, \
                 in the same order"
            )));
        }

        let outputs = welcome.outputs as usize;
        on_event(Event::Welcomed { link, welcome });

        loop {
            let message = responses.message().await.map_err(link_error)?.ok_or(LinkError::Closed)?;
            on_event(decode_response(link, message, outputs)?);
        }
    }

    /// Dials, sends the hello and waits for the welcome.
    async fn handshake(
        &self,
        target: &LinkTarget,
        outgoing: mpsc::UnboundedReceiver<Outgoing>,
    ) -> Result<(Streaming<AttachResponse>, Welcome), LinkError> {
        let LinkTarget { leader, promoted } = target;
        let dialed = self.network.dial(&leader.address, CONNECT_TIMEOUT).await;
        let channel = dialed.map_err(|error| LinkError::Unreachable(error_with_causes(&error)))?;
        let mut client = LeaderServiceClient::new(channel).max_decoding_message_size(MAX_MESSAGE_BYTES);

        let hello = Request::Hello(GatewayHello {
            protocol: Some(self.protocol.into()),
            gateway: self.gateway.to_string(),
            epoch: leader.epoch,
            text_digest: self.text_digest.clone(),
            equivalent_text_digest: self.equivalent_text_digest.clone(),
            tool_template_digest: Some(self.tool_template_digest.clone()),
            adapter_rules: self.adapter_rules.clone(),
            promoted: Some(promoted.unwrap_or_default()),
            reads_normalization: true,
            leader: leader.incarnation.to_be_bytes().to_vec(),
        });
        let hello = tokio_stream::once(AttachRequest { message: Some(hello) });
        let requests = hello.chain(UnboundedReceiverStream::new(outgoing).map(convert::encode_request));

        let mut responses = client.attach(requests).await.map_err(link_error)?.into_inner();
        match responses.message().await.map_err(link_error)?.ok_or(LinkError::Closed)?.message {
            Some(Response::Welcome(welcome)) => Ok((responses, decode_welcome(welcome))),
            _ => Err(LinkError::Protocol("the first message is not a welcome")),
        }
    }
}

fn decode_welcome(welcome: wire::ReplicaWelcome) -> Welcome {
    let offered_kinds = welcome.offered_kinds();
    let (version, fingerprints) = convert::decode_version(&welcome);
    let wire::ReplicaWelcome { protocol, epoch, ranks, step_tokens, vocab, outputs, .. } = welcome;

    Welcome {
        protocol,
        epoch,
        version,
        ranks,
        outputs,
        output_names: welcome.output_names.into(),
        offered_kinds,
        step_tokens,
        max_tokens: welcome.max_tokens,
        cost: CostModel::new(welcome.keys_per_token),
        shares_pages: welcome.shares_pages,
        has_long_steps: welcome.has_long_steps,
        vocab,
        fingerprints,
    }
}

/// Converts a message that follows the welcome, for a head with this number of outputs.
fn decode_response(link: LinkId, message: AttachResponse, outputs: usize) -> Result<Event, LinkError> {
    match message.message {
        Some(Response::Credits(wire::Credits { prefixes: Some(prefixes), .. })) => {
            let wire::PrefixChanges { dropped, held, tokens_per_second } = prefixes;
            Ok(Event::Announced { link, changes: PrefixChanges { dropped, held, tokens_per_second } })
        }
        Some(Response::Credits(wire::Credits { finished_step: Some(step), .. })) => {
            Ok(Event::Stepped { link, step: StepTime::new(step.cost, Duration::from_micros(step.micros)) })
        }
        Some(Response::Credits(wire::Credits { tokens, tenant, .. })) => {
            let tenant = tenant.map(|tenant| TenantId::new(&tenant));
            Ok(Event::Granted { link, tenant, tokens })
        }
        Some(Response::Results(results)) => {
            Ok(Event::Answered { link, answers: convert::decode_results(results, outputs) })
        }
        Some(Response::Rejections(rejections)) => {
            Ok(Event::Answered { link, answers: convert::decode_rejections(rejections) })
        }
        Some(Response::Draining(wire::Draining {})) => Ok(Event::Draining(link)),
        Some(Response::Welcome(_)) => Err(LinkError::Protocol("a second welcome")),
        None => Err(LinkError::Protocol("a message of an unknown kind")),
    }
}

/// Converts the status with which a stream has failed.
fn link_error(status: Status) -> LinkError {
    match status.code() {
        Code::FailedPrecondition | Code::InvalidArgument | Code::Unimplemented | Code::PermissionDenied => {
            LinkError::Refuses(status.message().to_owned())
        }
        code => LinkError::Broken(format!("{code:?}: {}", status_with_causes(&status))),
    }
}
