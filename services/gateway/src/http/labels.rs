//! Requests for the probabilities of tokens that the client names, after texts that it has rendered itself.
//!
//! The model is that of a judge, but the judge's wording is not used. Nothing is truncated, because only the client
//! knows where its question is. A low label mass is a warning and not an error, as the original servers accept any.

use std::mem;
use std::sync::Arc;

use protocol::LabelLogits;
use runtime::axum::Json;
use runtime::axum::http::{HeaderMap, HeaderName};
use runtime::axum::response::{IntoResponse as _, Response};
use serde::Serialize;

use crate::exchange::{
    ConversationScore, DialectRequest, Inputs, PreparedCall, ScoringResult, WARNING_HEADER, error_path,
};
use crate::problem::Problem;
use crate::scoring::{Answer, ScoreInput};

/// The sequences of a request, and the labels that are read after them.
pub(super) struct LabelParams {
    pub(super) inputs: Inputs,
    /// The labels of each sequence.
    pub(super) labels: Vec<Arc<[u32]>>,
    /// True if the probabilities are to sum to 1 over the labels.
    pub(super) apply_softmax: bool,
}

/// The lowest label mass of a request for labels, or of a request to TypeSafe's route.
const MASS_HEADER: HeaderName = HeaderName::from_static("x-assay-label-mass");

/// Answers a request for labels. `respond` gets the log probabilities of each sequence's labels in the whole
/// vocabulary as its outputs, and creates the body.
pub(super) async fn read_labels<R: Serialize>(
    request: &DialectRequest,
    call: PreparedCall,
    params: LabelParams,
    respond: impl FnOnce(ScoringResult) -> R,
) -> Result<Response, Problem> {
    let min_mass = call.options.reward().require_labels()?;
    if let Some(parameter) = call.text_parameter {
        let message = "not supported with label_token_ids, because it could change or cut the question: prepare the \
                       text in the client";
        return Err(Problem::bad_request(parameter, message));
    }
    if params.apply_softmax && params.labels.iter().all(|ids| ids.len() == 1) {
        let message = "the softmax of a single label is always 1: set this field to false, or add a label";
        return Err(Problem::bad_request("apply_softmax", message));
    }
    ScoreInput::check_memory(params.labels.len())?;

    let LabelParams { inputs: Inputs { list, field, .. }, labels, .. } = params;
    let inputs = list.into_iter().zip(&labels);
    let inputs: Vec<_> = inputs.map(|(input, ids)| ScoreInput::valid(input).with_labels(Arc::clone(ids))).collect();
    let options = call.options.for_labels();
    if let Some(format) = request.explain {
        return request.state.scoring.tokenize(&call.caller, &options, inputs).await.map(format);
    }

    let path_in_body = |index, path: &_| error_path(field, Some(index), path);
    let (answers, mut headers) =
        request.score_with_retries(&call.caller, &options, inputs.into(), path_in_body).await?;

    let mut conversations = Vec::with_capacity(answers.len());
    let mut lowest_mass = 1.0;
    for (Answer { result, tokens, .. }, ids) in answers.into_iter().zip(&labels) {
        let logits = LabelLogits::new(&result?.outputs, ids.len());
        lowest_mass = logits.mass().min(lowest_mass);
        let outputs = logits.log_probabilities().into_iter().map(|value| value as f32).collect();
        conversations.push(ConversationScore { outputs, tokens, ..ConversationScore::default() });
    }
    insert_mass_header(&mut headers, lowest_mass as f32);
    if lowest_mass < min_mass {
        let warning = format!(
            "the labels of an item have a probability of only {lowest_mass:.2e} together, so its scores mean little: \
             check label_token_ids, and that the text ends where the answer begins"
        );
        headers.extend(warning.parse().ok().map(|warning| (WARNING_HEADER, warning)));
    }

    let mut scores = request.result(options.reward(), conversations, headers);
    Ok((mem::take(&mut scores.headers), Json(respond(scores))).into_response())
}

/// Adds the header with the lowest label mass.
pub(super) fn insert_mass_header(headers: &mut HeaderMap, lowest_mass: f32) {
    headers.extend(lowest_mass.to_string().parse().ok().map(|mass| (MASS_HEADER, mass)));
}

/// Converts log probabilities to probabilities: with a temperature by the softmax over the labels, and without one to
/// those in the whole vocabulary.
pub(super) fn label_probabilities(log_probabilities: &[f32], temperature: Option<f64>) -> Vec<f32> {
    let values = log_probabilities.iter().copied().map(f64::from);
    let Some(temperature) = temperature else { return values.map(|value| value.exp() as f32).collect() };

    // subtract before dividing, so that a small temperature does not overflow
    let max = values.clone().fold(f64::MIN, f64::max);
    let logits = values.map(|value| (value - max) / temperature).collect();
    LabelLogits { logits, log_normalizer: 0.0 }.probabilities().into_iter().map(|value| value as f32).collect()
}
