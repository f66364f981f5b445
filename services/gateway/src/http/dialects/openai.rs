//! Routes that servers compatible with OpenAI's have in common: models, health, version, and the tokens of a text.

use std::time::Duration;

use conversation::Input;
use reward::RequestOptions;
use runtime::axum::Json;
use runtime::axum::response::{IntoResponse as _, Response};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::exchange::{ClientProfile, DialectRequest, Inputs, OtherFields, TemplateFields, openai_error, unix_seconds};
use crate::http::Route;
use crate::problem::Problem;
use crate::scoring::ScoreInput;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::get("/v1/models", &CLIENTS, |request| Box::pin(async move { Ok(models(&request)) })),
    Route::post("/tokenize", &CLIENTS, |request| Box::pin(tokenize(request))),
    Route::get("/health", &CLIENTS, |request| {
        Box::pin(async move { request.check_ready().map(|()| ().into_response()) })
    }),
    Route::get("/ping", &CLIENTS, |request| {
        Box::pin(async move { request.check_ready().map(|()| ().into_response()) })
    }),
    Route::get("/version", &CLIENTS, |_| Box::pin(async { Ok(Json(json!({ "version": VERSION })).into_response()) })),
];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: Some(Duration::from_secs(300)), error_body: openai_error };
const VERSION: &str = env!("CARGO_PKG_VERSION");

/// A request to `/tokenize`.
#[derive(Deserialize)]
struct Tokenized {
    model: Option<String>,
    prompt: Option<String>,
    messages: Option<Value>,
    /// Ignored. It is true by default in vLLM, but the input of a reward model ends with the response.
    #[serde(rename = "add_generation_prompt")]
    _add_generation_prompt: Option<bool>,
    #[serde(flatten)]
    variables: TemplateFields,
    #[serde(flatten)]
    _others: OtherFields,
}

/// Lists the models under all their names.
fn models(request: &DialectRequest) -> Response {
    let created = unix_seconds();
    let models = request.state.scoring.rewards.values().flat_map(|model| {
        let names = std::iter::once(&model.name).chain(&model.aliases);
        names.map(move |name| {
            json!({
                "id": name, "object": "model", "created": created, "owned_by": "assay", "root": model.name,
                "parent": model.base(), "max_model_len": model.default_length()
            })
        })
    });
    Json(json!({ "object": "list", "data": models.collect::<Vec<_>>() })).into_response()
}

async fn tokenize(request: DialectRequest) -> Result<Response, Problem> {
    let Tokenized { model, prompt, messages, mut variables, .. } = request.parse_body()?;
    let inputs = match (prompt, messages) {
        (Some(text), None) => Inputs::single("prompt", Input::text(text)),
        (None, Some(messages)) => Inputs::from_messages("messages", messages)?,
        _ => return Err(Problem::bad_request("prompt", "give either prompt or messages")),
    };

    let scoring = &request.state.scoring;
    let options = request.call_options(RequestOptions { model, ..RequestOptions::default() })?;
    let inputs = inputs.with_variables(&mut variables)?.list.into_iter().map(ScoreInput::valid).collect();
    let texts = scoring.tokenize(&request.caller()?, &options, inputs).await?;

    let ids = texts.into_iter().flatten().next().ok_or_else(Problem::internal)?.encoded?.ids;
    let max_length = options.reward().default_length();
    let response = json!({ "count": ids.len(), "max_model_len": max_length, "tokens": ids, "token_strs": null });
    Ok(Json(response).into_response())
}
