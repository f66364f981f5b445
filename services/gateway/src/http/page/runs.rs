//! The routes for one run: its curves, and its samples.

use std::convert::Infallible;
use std::sync::Arc;

use proto::v1::ProblemCode;
use runtime::axum::Json;
use runtime::axum::body::Body;
use runtime::axum::extract::{Query, State};
use runtime::axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use runtime::axum::http::{HeaderMap, Uri};
use runtime::axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio_stream::StreamExt as _;

use super::PageError;
use crate::exchange::GatewayState;
use crate::problem::Problem;
use crate::runs::{RunFigures, RunId, RunName, SampleCounts};
use crate::tenants::Account;

/// The parameters of the address. The defaults are the only model, the caller's tenant, and its runs without a name.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct RunQuery {
    model: String,
    tenant: Option<String>,
    run: String,
    pin: Option<String>,
    /// The time from which the samples go backwards, before the later ones follow.
    back_from: f64,
}

#[derive(Serialize)]
struct RunReport {
    #[serde(flatten)]
    figures: RunFigures,
    /// None if the gateway keeps none, or the caller may not read them.
    samples: Option<SampleCounts>,
}

/// Returns the curves and the histogram of a run.
pub(super) async fn figures(
    State(state): State<Arc<GatewayState>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, PageError> {
    let runs = &state.scoring.runs;
    let account = runs.accounts.identify(&headers)?;
    let query = RunQuery::parse(&uri)?;
    let named = query.find_run(&state, &account)?;
    let run = query.select_pins(&state, &named).into_iter().next().unwrap_or(named);
    if !account.may_see(&run.tenant) {
        return Err(Problem::new(ProblemCode::Forbidden, "this key sees only the runs of its own tenant").into());
    }

    let figures = runs.statistics.figures(&run);
    let report = if account.check_reads_text(&run.tenant, &run.model).is_ok() {
        RunReport { figures, samples: runs.samples.as_ref().map(|samples| samples.counts(&run)) }
    } else {
        // the names of criteria come from the tenant's rows
        RunReport { figures: figures.without_criteria(), samples: None }
    };
    Ok(Json(report).into_response())
}

/// Returns the samples of a run as JSON Lines, by default oldest first.
pub(super) async fn samples(
    State(state): State<Arc<GatewayState>>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<Response, PageError> {
    let runs = &state.scoring.runs;
    let account = runs.accounts.identify(&headers)?;
    let query = RunQuery::parse(&uri)?;
    let run = query.find_run(&state, &account)?;
    account.check_reads_text(&run.tenant, &run.model)?;
    let Some(samples) = runs.samples.clone() else {
        return Err(Problem::bad_request("", "this gateway keeps no text: start it with --keep-samples").into());
    };

    // a slow reader holds one group at a time
    let lines = query.select_pins(&state, &run).into_iter().flat_map(move |run| {
        let samples = samples.clone();
        samples.ids(&run, query.back_from).into_iter().flat_map(move |id| samples.lines(&run, id))
    });
    // compressing all of them at once would keep this thread from other requests
    let body = Body::from_stream(tokio_stream::iter(lines).then(|line| async move {
        yield_now().await;
        Ok::<_, Infallible>(line)
    }));
    let headers = [(CONTENT_TYPE, "application/jsonl"), (CONTENT_DISPOSITION, "attachment; filename=samples.jsonl")];
    Ok((headers, body).into_response())
}

impl RunQuery {
    fn parse(uri: &Uri) -> Result<Self, Problem> {
        Ok(Query::try_from_uri(uri).map_err(|error| Problem::bad_request("address", error.body_text()))?.0)
    }

    fn find_run(&self, state: &GatewayState, account: &Account) -> Result<RunId, Problem> {
        let named = RunId {
            tenant: self.tenant.clone().unwrap_or_else(|| account.tenant.as_str().to_owned()),
            model: self.model.clone(),
            name: RunName::new(&self.run),
            pin: self.pin.clone().unwrap_or_default(),
        };
        match state.scoring.reward(&named.model) {
            Ok(model) => Ok(RunId { model: model.name.clone(), ..named }),
            // only other gateways serve it, or none any more
            Err(_) if account.may_see(&named.tenant) && !self.select_pins(state, &named).is_empty() => Ok(named),
            Err(problem) => Err(problem),
        }
    }

    /// Returns the known runs that differ from this one at most in their pin, unless the address names the pin.
    fn select_pins(&self, state: &GatewayState, run: &RunId) -> Vec<RunId> {
        let mut runs = state.scoring.runs.statistics.all_runs();
        runs.retain(|other| other.tenant == run.tenant && other.model == run.model && other.name == run.name);
        runs.retain(|other| self.pin.as_ref().is_none_or(|pin| *pin == other.pin));
        runs
    }
}
