//! Asks gateways if they can score, and why calls wait there.

use std::time::Duration;

use proto::v1;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connection::{Endpoints, GatewayConnection, RequestParams};

/// The state of a gateway for the client's model and tenant.
pub(crate) struct GatewayProbe {
    pub(crate) can_score: bool,
    /// The reason why calls wait.
    pub(crate) wait: Option<v1::Wait>,
}

const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

// === impl GatewayProbe ===

impl GatewayProbe {
    /// Asks a gateway for its state.
    pub(crate) async fn of(gateway: &GatewayConnection, terms: &RequestParams) -> Self {
        let request = terms.request(v1::ListModelsRequest::default());
        let Ok(Ok(response)) = timeout(PROBE_TIMEOUT, gateway.reward_client().list_models(request)).await else {
            return Self::unable("the gateway does not answer");
        };
        let v1::ListModelsResponse { models, waits, .. } = response.into_inner();
        let Ok(model) = gateway.select_model(models, &terms.options) else {
            return Self::unable("the gateway no longer serves the model with these options");
        };

        let can_score = model.replicas_ready > 0;
        match waits.into_iter().find(|wait| wait.model == model.name) {
            // a reason is recorded a moment after the last replica has gone
            None if !can_score => Self::unable("no replica of the model is ready"),
            wait => Self { can_score, wait },
        }
    }

    fn unable(message: &str) -> Self {
        Self { can_score: false, wait: Some(v1::Wait { message: message.to_owned(), ..v1::Wait::default() }) }
    }
}

/// Asks all endpoints at once, and returns the index of the first that can score. The current one is asked too, because
/// a load balancer may give the new connection to another gateway.
pub(crate) async fn find_scoring_endpoint(endpoints: &Endpoints, terms: &RequestParams) -> Option<usize> {
    let mut probes = JoinSet::new();
    for (index, endpoint) in endpoints.iter().cloned().enumerate() {
        let terms = terms.clone();
        probes.spawn(timeout(PROBE_TIMEOUT, async move {
            let gateway = endpoint.dial().await.ok()?;
            GatewayProbe::of(&gateway, &terms).await.can_score.then_some(index)
        }));
    }

    while let Some(probe) = probes.join_next().await {
        if let Ok(Ok(Some(index))) = probe {
            return Some(index);
        }
    }
    None
}
