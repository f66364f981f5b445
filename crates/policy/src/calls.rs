//! Learns how a template writes tool calls.

use conversation::{ALL_REASONING_TAGS, CallNotation, ResponseForm, Role};
use serde_json::{Value, json};

use crate::probe::{ANSWER, Probe, Prober, QUESTION, message};
use crate::turns::EXCHANGE;

const NAME: &str = "Qzfunction";
/// The arguments of each call, as the filter `tojson` writes them.
const ARGUMENTS: &str = r#"{"qzkey": 1}"#;

/// Returns the first token or word that the template writes before a tool's name, and not before an answer.
pub(crate) fn start(prober: &Prober<'_>) -> Option<String> {
    let before_answer = prober.between(&Probe::of(&EXCHANGE), QUESTION, ANSWER)?;
    let opening = opening(prober)?;

    let mut tokens = prober.markup.tokens(&opening).into_iter().map(|(_, token)| token);
    let own_token =
        tokens.find(|token| !before_answer.contains(token) && !ALL_REASONING_TAGS.as_flattened().contains(token));
    own_token.or(opening.split_whitespace().next()).map(str::to_owned)
}

/// Returns the notation of a template that writes arguments as JSON. Other notations do not tell 12 from "12".
pub(crate) fn notation(prober: &Prober<'_>, response: &ResponseForm) -> Option<CallNotation> {
    let open = opening(prober)?;
    let middle = prober.between(&probe(1), NAME, ARGUMENTS)?;

    let mut close = prober.after(&probe(1), ARGUMENTS)?;
    close.truncate(response.ends.iter().filter_map(|end| close.find(end)).min().unwrap_or(close.len()));

    let next = prober.between(&probe(2), ARGUMENTS, NAME).unwrap_or_else(|| format!("{close}{open}"));
    Some(CallNotation { open, middle, next, close })
}

/// Returns the text of a turn before the name of its first call.
fn opening(prober: &Prober<'_>) -> Option<String> {
    let before_name = prober.between(&probe(1), QUESTION, NAME)?;
    let before_answer = prober.between(&Probe::of(&EXCHANGE), QUESTION, ANSWER)?;
    Some(before_name[prober.markup.common_start(&before_name, &before_answer).len()..].to_owned())
}

/// Returns a question, and a turn with this many calls.
fn probe(calls: usize) -> Probe {
    let arguments: Value = ARGUMENTS.parse().unwrap_or_default();
    let call = json!({"id": "a1b2c3d4e", "type": "function", "function": {"name": NAME, "arguments": arguments}});
    let turn = json!({"role": Role::Assistant, "content": "", "tool_calls": vec![call; calls]});
    let messages = json!([message(Role::User, QUESTION), turn]);
    Probe::default().with_messages([messages.clone(), messages])
}
