//! text-embeddings-inference: `/predict`, `/rerank` and `/info`. Its gRPC services have the same bodies.

use runtime::axum::Json;
use runtime::axum::http::StatusCode;
use runtime::axum::response::IntoResponse as _;
use serde_json::json;

use crate::class_labels::DEFAULT_LABEL;
use crate::exchange::tei::{Predict, Rerank};
use crate::exchange::{ClientProfile, DialectRequest, score};
use crate::http::Route;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/predict", &CLIENTS, score::<Predict>),
    Route::post("/rerank", &CLIENTS, score::<Rerank>).identified_by(&["texts"]),
    Route::get("/info", &CLIENTS, |request| Box::pin(async move { Ok(Json(info(&request)).into_response()) })),
];

const CLIENTS: ClientProfile = ClientProfile {
    wait_timeout: None,
    error_body: |problem, status| {
        let kind = match status {
            StatusCode::SERVICE_UNAVAILABLE => "Unhealthy",
            StatusCode::TOO_MANY_REQUESTS => "Overloaded",
            status if status.is_server_error() => "Backend",
            _ => "Validation",
        };
        json!({ "error": problem.to_string(), "error_type": kind })
    },
};

fn info(request: &DialectRequest) -> serde_json::Value {
    let models = request.state.scoring.bases();
    let names: Vec<_> = models.clone().map(|model| &model.name).collect();
    let max_length = models.map(|model| model.default_length()).min();

    let label_names = match request.state.scoring.backends().next().and_then(|model| model.class_labels.as_ref()) {
        Some(labels) if !labels.names.is_empty() => labels.names.clone(),
        _ => vec![DEFAULT_LABEL.to_owned()],
    };
    let mut labels = json!({});
    for (id, name) in label_names.iter().enumerate() {
        labels["id2label"][id.to_string()] = json!(name);
        labels["label2id"][name] = json!(id);
    }

    json!({
        "model_id": names.first(), "model_type": { "classifier": labels }, "max_input_length": max_length,
        "auto_truncate": false, "version": env!("CARGO_PKG_VERSION"),
    })
}
