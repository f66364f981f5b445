//! Maps paths to dialects.
//!
//! - Each dialect has a prefix, for trainers that accept a base address.
//! - Most dialects also have the paths that their clients know, without a prefix.
//! - If several dialects have the same path, the fields of the body decide, or else the settings.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use proto::v1::ProblemCode;
use runtime::axum::Router;
use runtime::axum::body::{Body, Bytes, to_bytes};
use runtime::axum::extract::{Request, State};
use runtime::axum::response::Response;
use runtime::axum::routing::{MethodFilter, on};
use runtime::config::{Unusable, ensure};
use runtime::net::causes;
use runtime::server::{BodyReservation, RESERVE_TIMEOUT, Refused};
use serde::de::IgnoredAny;
use tokio::time::Instant;

use super::ROUTES_ADVICE;
use super::dialects::{DIALECTS, assay};
use super::origins::is_origin;
use super::route::Route;
use crate::exchange::{Address, DialectRequest, ExplainFormatter, GatewayState, replace_non_finite};
use crate::large_calls;
use crate::options::Dialects;
use crate::problem::Problem;
use crate::scoring::ScoringService;

/// A route of a dialect that may answer the requests to a path.
#[derive(Clone, Copy)]
struct DialectRoute {
    /// Name of the dialect.
    dialect: &'static str,
    route: Route,
}

/// Prefix of paths that return the texts and tokens of a body, instead of scores.
const EXPLAIN_PREFIX: &str = "/assay/v1/explain";

/// Maximum size of a body that gets advice on the route.
const MAX_TRIAL_BYTES: usize = 64 << 10;

/// Creates the routes of all dialects.
pub(super) fn routes(settings: &Dialects) -> Router<Arc<GatewayState>> {
    let mut router = Router::new();
    for (path, candidates) in all_paths(settings) {
        let Some(method) = candidates.first().map(|first| first.route.method) else { continue };
        let candidates: Arc<[DialectRoute]> = candidates.into();
        let handler = |explain| {
            let candidates = Arc::clone(&candidates);
            on(method, move |State(state): State<Arc<GatewayState>>, request: Request| {
                handle(Arc::clone(&candidates), explain, state, request)
            })
        };

        router = router.route(&path, handler(None));
        if let Some(explain_path) = explain_path(&path, &candidates) {
            router = router.route(&explain_path, handler(Some(assay::tokenize_response)));
        }
    }
    router
}

/// Lists the method, the path and the dialect of each route. `tests/surface/http.txt` has the same lines.
pub fn endpoints() -> Vec<String> {
    let mut lines = Vec::new();
    for (path, candidates) in all_paths(&Dialects::default()) {
        for DialectRoute { dialect, route } in &candidates {
            let method = if route.method == MethodFilter::GET { "GET" } else { "POST" };
            lines.push(format!("{method} {path} {dialect}"));
        }
        lines.extend(explain_path(&path, &candidates).map(|path| format!("POST {path}")));
    }
    lines
}

/// Describes the paths without a prefix to operators, in one line for each dialect.
pub(crate) fn describe_paths(settings: &Dialects) -> Vec<String> {
    let mut paths_by_dialect: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (path, candidates) in bare_paths(settings) {
        for (index, DialectRoute { dialect, route }) in candidates.iter().enumerate() {
            let preferred = &candidates[..index];
            let is_taken = |field: &str| preferred.iter().any(|other| other.route.identified_by.contains(&field));
            let fields: Vec<_> = route.identified_by.iter().copied().filter(|field| !is_taken(field)).collect();

            let condition = match index {
                // the first dialect gets every body that has no field of another
                0 => String::new(),
                _ if fields.is_empty() => continue,
                _ => format!(" (with {})", fields.join(" or ")),
            };
            paths_by_dialect.entry(dialect).or_default().push(format!("{path}{condition}"));
        }
    }

    paths_by_dialect.into_iter().map(|(dialect, paths)| format!("{dialect}: {}", paths.join(", "))).collect()
}

/// Checks the names of dialects and the origins in the settings.
///
/// # Errors
/// Returns [`Unusable`] with the name of an invalid setting.
pub fn check_dialects(settings: &Dialects) -> Result<(), Unusable> {
    let is_known = |name: &String| DIALECTS.iter().any(|dialect| dialect.name == name);
    let expected = "dialect names as listed in docs/reference/api.md#dialects";
    ensure(settings.preferred.iter().all(is_known), "dialects.preferred", expected)?;
    ensure(settings.own_template.iter().all(is_known), "dialects.own_template", expected)?;

    let expected = "origins as browsers send them, such as https://lab.example";
    ensure(settings.origins.iter().all(|origin| is_origin(origin)), "dialects.origins", expected)
}

/// Returns all paths with their dialects: those with the prefix of a dialect, and those without one.
fn all_paths(settings: &Dialects) -> Vec<(String, Vec<DialectRoute>)> {
    let mut paths = Vec::new();
    for dialect in DIALECTS {
        for &route in dialect.bare.iter().chain(dialect.prefixed).copied().flatten() {
            let path = format!("/{}{}", dialect.name, route.path);
            paths.push((path, vec![DialectRoute { dialect: dialect.name, route }]));
        }
    }

    paths.extend(bare_paths(settings).into_iter().map(|(path, candidates)| (path.to_owned(), candidates)));
    paths
}

/// Returns the dialects of each path without a prefix. Those that the settings prefer come first.
fn bare_paths(settings: &Dialects) -> BTreeMap<&'static str, Vec<DialectRoute>> {
    let preferred = &settings.preferred;
    let mut dialects: Vec<_> = DIALECTS.iter().collect();
    dialects.sort_by_key(|dialect| preferred.iter().position(|name| name == dialect.name).unwrap_or(preferred.len()));

    let mut paths = BTreeMap::<_, Vec<DialectRoute>>::new();
    for dialect in dialects {
        for &route in dialect.bare.iter().copied().flatten() {
            paths.entry(route.path).or_default().push(DialectRoute { dialect: dialect.name, route });
        }
    }
    paths
}

/// Returns the path that explains a body instead of scoring it. Assay's own dialect has another one for that.
fn explain_path(path: &str, candidates: &[DialectRoute]) -> Option<String> {
    let first = candidates.first()?;
    (first.dialect != "assay" && first.route.has_conversations).then(|| format!("{EXPLAIN_PREFIX}{path}"))
}

/// Handles a request to a path that may belong to several dialects.
async fn handle(
    candidates: Arc<[DialectRoute]>,
    explain: Option<ExplainFormatter>,
    state: Arc<GatewayState>,
    request: Request,
) -> Response {
    let received = Instant::now();
    let (parts, body) = request.into_parts();

    // until the body tells its dialect, the request may wait as long as any of them allows
    let longest_waiting = candidates.iter().min_by_key(|candidate| Reverse(candidate.route.clients.wait_timeout));
    let DialectRoute { dialect, route } = longest_waiting.unwrap_or(&candidates[0]);
    let head = DialectRequest {
        state: Arc::clone(&state),
        dialect,
        clients: route.clients,
        address: Address::parse(&parts.uri),
        uri: parts.uri,
        headers: parts.headers,
        body: Bytes::new(),
        body_memory: Weak::new(),
        body_wait: Duration::ZERO,
        explain,
    };
    let deadline = memory_deadline(&head);
    let reservation = parts.extensions.get::<BodyReservation>().cloned().unwrap_or_default();
    reservation.wait_until(deadline);
    let body = match read_body(body, &state.scoring).await {
        Ok(body) => reservation.split_for(body),
        Err(problem) if problem.code == ProblemCode::QueueFull => return head.clients.error_response(&problem),
        Err(problem) => return candidates[0].route.clients.error_response(&problem),
    };

    let DialectRoute { dialect, route } = select_dialect(&candidates, &body);
    let clients = route.clients;
    // a larger body is no first try, and must be freed as soon as it is parsed
    let short_body = if body.len() <= MAX_TRIAL_BYTES { body.clone() } else { Bytes::new() };
    let response = async {
        large_calls::report_size(body.len()).await;
        let memory = state.scoring.reserve_json(reservation, &head.headers, &body, deadline).await?;
        let body_memory = Arc::downgrade(&memory);
        let body_wait = received.elapsed();
        (route.handler)(DialectRequest { dialect, clients, body, body_memory, body_wait, ..head }).await
    };
    let result = state.scoring.call(route.path, response).await;
    result.unwrap_or_else(|mut problem| {
        // slime sends such rows on purpose
        if problem.code == ProblemCode::BadRequest && *dialect != "slime" && is_bare_row(&short_body) {
            problem.message += &format!("; {ROUTES_ADVICE}");
        }
        clients.error_response(&problem)
    })
}

/// Returns true if a body is a prompt with responses, which is what people send first.
fn is_bare_row(body: &[u8]) -> bool {
    let fields: HashMap<String, IgnoredAny> = serde_json::from_slice(body).unwrap_or_default();
    fields.contains_key("prompt") && (fields.contains_key("response") || fields.contains_key("responses"))
}

/// Returns the time until which a request waits for memory. Clients that retry after a 429 get it early.
fn memory_deadline(head: &DialectRequest) -> Instant {
    let early = Instant::now() + RESERVE_TIMEOUT;
    match head.deadline() {
        Ok(deadline) if head.clients.wait_timeout.is_some() => deadline,
        // After a 429, a reward function uploads its rollouts again. It keeps most of its time for other gateways.
        Ok(deadline) if matches!(head.stall_timeout(), Ok(Some(_))) => {
            let quarter = deadline.saturating_duration_since(Instant::now()) / 4;
            deadline.min(early.max(Instant::now() + quarter))
        }
        Ok(deadline) => deadline.min(early),
        // the handler reports it
        Err(_) => early,
    }
}

/// Selects the first dialect that the fields of the body identify, or else the first of all.
fn select_dialect<'a>(candidates: &'a [DialectRoute], body: &[u8]) -> &'a DialectRoute {
    if let [only] = candidates {
        return only;
    }

    let fields: HashMap<String, IgnoredAny> = serde_json::from_slice(&replace_non_finite(body)).unwrap_or_default();
    let has_any = |names: &[&str]| names.iter().any(|name| fields.contains_key(*name));
    let is_identified = |route: &Route| has_any(route.identified_by) && !has_any(route.excluded_by);
    candidates.iter().find(|candidate| is_identified(&candidate.route)).unwrap_or(&candidates[0])
}

/// Reads the whole body. The server limits the memory for all bodies.
async fn read_body(body: Body, scoring: &ScoringService) -> Result<Bytes, Problem> {
    let read = scoring.aborted.run_until_cancelled(to_bytes(body, scoring.max_message_bytes)).await;
    read.ok_or_else(Problem::shutting_down)?.map_err(|error| {
        let refused = causes(&error).find_map(|cause| cause.downcast_ref::<Refused>());
        refused.map_or_else(|| Problem::bad_request("", format!("the body cannot be read: {error}")), Problem::from)
    })
}

#[cfg(test)]
mod tests;
