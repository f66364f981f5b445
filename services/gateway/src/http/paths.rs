//! Maps paths to dialects.
//!
//! - Each dialect has a prefix, for trainers that accept a base address.
//! - Most dialects also have the paths that their clients know, without a prefix.
//! - If several dialects have the same path, the fields of the body decide, or else the settings.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use runtime::axum::Router;
use runtime::axum::body::{Body, Bytes, to_bytes};
use runtime::axum::extract::{Request, State};
use runtime::axum::response::Response;
use runtime::axum::routing::{MethodFilter, on};
use runtime::config::{Unusable, ensure};
use runtime::net::causes;
use runtime::server::Refused;
use serde::de::IgnoredAny;

use super::HttpState;
use super::dialects::{self, DIALECTS, assay};
use super::exchange::{DialectRequest, Route, Show};
use super::fields::without_nan;
use super::origins::is_origin;
use crate::options::Dialects;
use crate::problem::Problem;

/// Prefix of paths that return what the model reads of a body, instead of scores.
const EXPLAINED: &str = "/assay/v1/explain";

/// A route, and the name of its dialect.
type DialectRoute = (&'static str, Route);

/// Creates the routes of all dialects.
pub(super) fn routes(dialects: &Dialects) -> Router<Arc<HttpState>> {
    all_paths(dialects).into_iter().fold(Router::new(), |router, (path, dialect_routes)| {
        let Some((_, Route { method, .. })) = dialect_routes.first().copied() else { return router };
        let explained = explained(&path, &dialect_routes);
        let dialect_routes: Arc<[DialectRoute]> = dialect_routes.into();
        let answering = |shows| {
            let dialect_routes = Arc::clone(&dialect_routes);
            on(method, move |state: State<Arc<HttpState>>, request: Request| {
                answer(Arc::clone(&dialect_routes), shows, state, request)
            })
        };
        let router = router.route(&path, answering(None));
        match explained {
            Some(path) => router.route(&path, answering(Some(assay::show))),
            None => router,
        }
    })
}

/// Lists the method, the path and the dialect of each route. `tests/surface/http.txt` has the same lines.
pub fn endpoints() -> Vec<String> {
    let lines = |(path, dialect_routes): (String, Vec<DialectRoute>)| {
        let explained = explained(&path, &dialect_routes).map(|path| format!("POST {path}"));
        let each = dialect_routes.into_iter().map(move |(dialect, Route { method, .. })| {
            let method = if method == MethodFilter::GET { "GET" } else { "POST" };
            format!("{method} {path} {dialect}")
        });
        each.chain(explained).collect::<Vec<_>>()
    };
    all_paths(&Dialects::default()).into_iter().flat_map(lines).collect()
}

/// Returns all paths with their dialects: those with the prefix of a dialect, and those without one.
fn all_paths(dialects: &Dialects) -> Vec<(String, Vec<DialectRoute>)> {
    let prefixed = DIALECTS.iter().flat_map(|dialect| {
        let routes = dialect.bare.iter().chain(dialect.prefixed).copied().flatten();
        routes.map(|route| (format!("/{}{}", dialect.name, route.path), vec![(dialect.name, *route)]))
    });
    let bare = dialect_routes(dialects).into_iter().map(|(path, dialect_routes)| (path.to_owned(), dialect_routes));
    prefixed.chain(bare).collect()
}

/// Returns the path that explains a body instead of scoring it. Assay's own dialect has another one for that.
fn explained(path: &str, dialect_routes: &[DialectRoute]) -> Option<String> {
    let has_body = |(dialect, route): &DialectRoute| *dialect != "assay" && route.has_conversations;
    dialect_routes.first().is_some_and(has_body).then(|| format!("{EXPLAINED}{path}"))
}

/// Returns the dialects of each path without a prefix. Those that the settings prefer come first.
fn dialect_routes(Dialects { preferred, .. }: &Dialects) -> BTreeMap<&'static str, Vec<DialectRoute>> {
    let rank = |name: &str| preferred.iter().position(|it| it == name).unwrap_or(preferred.len());
    let mut dialects: Vec<_> = DIALECTS.iter().collect();
    dialects.sort_by_key(|dialect| rank(dialect.name));
    let mut dialect_routes = BTreeMap::<_, Vec<DialectRoute>>::new();
    for dialect in dialects {
        for route in dialect.bare.iter().copied().flatten() {
            dialect_routes.entry(route.path).or_default().push((dialect.name, *route));
        }
    }
    dialect_routes
}

/// Describes the paths without a prefix to operators, in one line for each dialect.
pub(crate) fn described(dialects: &Dialects) -> Vec<String> {
    let mut lines: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for (path, dialect_routes) in dialect_routes(dialects) {
        for (number, (dialect, route)) in dialect_routes.iter().enumerate() {
            let before = &dialect_routes[..number];
            let is_taken = |field: &str| before.iter().any(|(_, route)| route.identified_by.contains(&field));
            let fields: Vec<_> = route.identified_by.iter().copied().filter(|field| !is_taken(field)).collect();
            let told = match number {
                // the first dialect gets every body that has no field of another
                0 => String::new(),
                _ if fields.is_empty() => continue,
                _ => format!(" (with {})", fields.join(" or ")),
            };
            lines.entry(dialect).or_default().push(format!("{path}{told}"));
        }
    }
    lines.into_iter().map(|(dialect, paths)| format!("{dialect}: {}", paths.join(", "))).collect()
}

/// Checks the names of dialects and the origins in the settings.
///
/// # Errors
/// Returns [`Unusable`] with the name of an invalid setting.
pub fn check_dialects(settings: &Dialects) -> Result<(), Unusable> {
    let Dialects { preferred, own_template, origins } = settings;
    let are_known = |names: &[String]| names.iter().all(|name| dialects::names().any(|known| known == name));
    let expected = "dialect names as listed in docs/trainers.md";
    ensure(are_known(preferred), "dialects.preferred", expected)?;
    ensure(are_known(own_template), "dialects.own_template", expected)?;
    let expected = "origins as browsers send them, such as https://lab.example";
    ensure(origins.iter().all(|origin| is_origin(origin)), "dialects.origins", expected)
}

/// Handles a request to a path that may belong to several dialects.
async fn answer(
    dialect_routes: Arc<[DialectRoute]>,
    shows: Option<Show>,
    State(state): State<Arc<HttpState>>,
    request: Request,
) -> Response {
    let (parts, body) = request.into_parts();
    let read = read(body, state.largest).await;
    let (dialect, Route { clients, path, answer, .. }) =
        *select_dialect(&dialect_routes, read.as_deref().unwrap_or_default());
    let answered = match read {
        Ok(body) => {
            let (uri, headers) = (parts.uri, parts.headers);
            let call = DialectRequest { state: Arc::clone(&state), dialect, clients, uri, headers, body, shows };
            state.scoring.call(path, answer(call)).await
        }
        Err(problem) => Err(problem),
    };
    answered.unwrap_or_else(|problem| clients.refuse(&problem))
}

/// Selects the dialect of a body by its fields.
fn select_dialect<'m>(dialect_routes: &'m [DialectRoute], body: &[u8]) -> &'m DialectRoute {
    let fields: HashMap<String, IgnoredAny> = match dialect_routes {
        [_] => HashMap::new(),
        _ => serde_json::from_slice(&without_nan(body)).unwrap_or_default(),
    };
    let has_any = |names: &[&str]| names.iter().any(|name| fields.contains_key(*name));
    let is_told = |(_, route): &&DialectRoute| has_any(route.identified_by) && !has_any(route.unless);
    dialect_routes.iter().find(is_told).unwrap_or(&dialect_routes[0])
}

/// Reads the whole body. The server limits the memory for all bodies.
async fn read(body: Body, largest: usize) -> Result<Bytes, Problem> {
    to_bytes(body, largest).await.map_err(|error| {
        let refused = causes(&error).find_map(|cause| cause.downcast_ref::<Refused>());
        refused.map_or_else(|| Problem::bad_request("", format!("the body cannot be read: {error}")), Problem::from)
    })
}

#[cfg(test)]
mod tests;
