//! The Open Inference Protocol, version 2, over HTTP, for clients of KServe and Triton. Tensors are in JSON, or in
//! bytes after it.
//!
//! `tensors` converts them to conversations. A version in the path has no effect, as there is only one.

use proto::v1::ProblemCode;
use runtime::axum::Json;
use runtime::axum::http::HeaderName;
use runtime::axum::http::header::CONTENT_TYPE;
use runtime::axum::response::{IntoResponse as _, Response};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::exchange::{Clients, ConversationScore, DialectRequest, Route, ScoringRequest, read_json};
use super::fields::Others;
use super::tensors::{Elements, SCORE, TEXT, Tensor, conversations};
use crate::problem::Problem;
use crate::scoring::Listed;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/v2/models/{model}/infer", &CLIENTS, |call| Box::pin(infer(call))),
    Route::post("/v2/models/{model}/versions/{version}/infer", &CLIENTS, |call| Box::pin(infer(call))),
    Route::get("/v2/models/{model}", &CLIENTS, |call| Box::pin(async move { metadata(&call) })),
    Route::get("/v2/models/{model}/versions/{version}", &CLIENTS, |call| Box::pin(async move { metadata(&call) })),
    Route::get("/v2/models/{model}/ready", &CLIENTS, |call| Box::pin(async move { model_ready(&call) })),
    Route::get("/v2/models/{model}/versions/{version}/ready", &CLIENTS, |call| {
        Box::pin(async move { model_ready(&call) })
    }),
    Route::get("/v2/health/ready", &CLIENTS, |call| Box::pin(async move { ready(&call) })),
    Route::get("/v2/health/live", &CLIENTS, |_| Box::pin(async { Ok(Json(json!({ "live": true })).into_response()) })),
    Route::get("/v2", &CLIENTS, |_| Box::pin(async { Ok(Json(server()).into_response()) })),
];

const CLIENTS: Clients = Clients { patience: None, error: |problem, _| json!({ "error": problem.to_string() }) };
/// Header with the length of the JSON in bytes, if tensors follow it.
const JSON_LENGTH: HeaderName = HeaderName::from_static("inference-header-content-length");

#[derive(Deserialize)]
struct InferRequest {
    id: Option<String>,
    /// Ignored. KServe's client repeats the model of the path.
    #[serde(rename = "model_name")]
    _model_name: Option<String>,
    #[serde(rename = "model_version")]
    _model_version: Option<String>,
    #[serde(default)]
    parameters: Parameters,
    inputs: Vec<InputTensor>,
    #[serde(default)]
    outputs: Vec<RequestedOutput>,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Deserialize)]
struct InputTensor {
    name: String,
    shape: Vec<usize>,
    datatype: String,
    #[serde(default)]
    parameters: Parameters,
    #[serde(default)]
    data: Value,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Deserialize)]
struct RequestedOutput {
    name: String,
    #[serde(default)]
    parameters: Parameters,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameters {
    binary_data: Option<bool>,
    binary_data_output: Option<bool>,
    binary_data_size: Option<usize>,
    #[serde(flatten)]
    _others: Others,
}

#[derive(Serialize)]
struct InferResponse {
    model_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    outputs: [OutputTensor; 1],
}

#[derive(Serialize)]
struct OutputTensor {
    name: String,
    shape: [usize; 1],
    datatype: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    parameters: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data: Option<Vec<f32>>,
}

async fn infer(call: DialectRequest) -> Result<Response, Problem> {
    let length = call.headers.get(&JSON_LENGTH).map(|length| length.to_str().ok().and_then(|text| text.parse().ok()));
    let wrong =
        || Problem::bad_request(JSON_LENGTH.as_str(), "expected the length in bytes of the JSON part of the body");
    let length = length.map_or(Some(call.body.len()), |length| length).ok_or_else(wrong)?;
    let (text, mut rest) = call.body.split_at_checked(length).ok_or_else(wrong)?;
    let InferRequest { id, parameters, inputs, outputs, .. } = read_json(text)?;
    let tensors = inputs.into_iter().map(|given| given.read(&mut rest)).collect::<Result<_, _>>()?;
    let output = outputs.first();
    let is_binary = output.and_then(|it| it.parameters.binary_data).or(parameters.binary_data_output);
    let name = output.map_or_else(|| SCORE.to_owned(), |output| output.name.clone());
    let inputs = conversations(tensors)?;
    let request = ScoringRequest { inputs, ..ScoringRequest::default() };
    if let Some(show) = call.shows {
        return call.shown(request).await.map(show);
    }
    let scores = call.scores(request).await?;
    let numbers: Vec<_> = scores.each.iter().map(ConversationScore::score).collect();
    let bytes: Vec<u8> = match is_binary.unwrap_or_default() {
        true => numbers.iter().flat_map(|score| score.to_le_bytes()).collect(),
        false => Vec::new(),
    };
    let parameters = is_binary.filter(|it| *it).map(|_| json!({ "binary_data_size": bytes.len() }));
    let shape = [numbers.len()];
    let data = parameters.is_none().then_some(numbers);
    let outputs = [OutputTensor { name, shape, datatype: "FP32", parameters, data }];
    let answer = InferResponse { model_name: scores.model, id, outputs };
    if bytes.is_empty() {
        return Ok((scores.headers, Json(answer)).into_response());
    }
    let mut body = serde_json::to_vec(&answer).map_err(|_| Problem::internal())?;
    let headers = [(JSON_LENGTH, body.len().to_string()), (CONTENT_TYPE, "application/octet-stream".to_owned())];
    body.extend(bytes);
    Ok((scores.headers, headers, body).into_response())
}

/// Returns the readiness of the server. The specification has the field `live`, and KServe's client reads `ready`.
fn ready(call: &DialectRequest) -> Result<Response, Problem> {
    call.is_ready().map(|()| Json(json!({ "live": true, "ready": true })).into_response())
}

fn model_ready(call: &DialectRequest) -> Result<Response, Problem> {
    let reading = call.reading()?;
    match reading.model().listed() {
        Listed { replicas_ready: 0, .. } => Err(Problem::new(ProblemCode::Unavailable, "no replica is ready")),
        Listed { name, .. } => Ok(Json(json!({ "name": name, "ready": true })).into_response()),
    }
}

fn server() -> Value {
    json!({ "name": "assay", "version": env!("CARGO_PKG_VERSION"), "extensions": ["binary_tensor_data"] })
}

fn metadata(call: &DialectRequest) -> Result<Response, Problem> {
    let reading = call.reading()?;
    let tensor = |(name, datatype)| json!([{ "name": name, "datatype": datatype, "shape": [-1] }]);
    let (inputs, outputs) = (tensor(TEXT), tensor((SCORE, "FP32")));
    let name = &reading.model().name;
    Ok(Json(json!({ "name": name, "platform": "assay", "inputs": inputs, "outputs": outputs })).into_response())
}

// === impl InputTensor ===

impl InputTensor {
    /// Reads the elements from `data`, or from the bytes after the JSON.
    fn read(self, rest: &mut &[u8]) -> Result<Tensor, Problem> {
        let elements = match self.parameters.binary_data_size {
            Some(size) => {
                let few = || Problem::bad_request("binary_data_size", "exceeds the bytes that remain after the JSON");
                let (own, others) = rest.split_at_checked(size).ok_or_else(|| few().within(&self.name))?;
                *rest = others;
                Elements::of_bytes(&self.datatype, own)
            }
            None => self.of_json(),
        };
        Tensor::new(self.name, self.shape, &self.datatype, elements)
    }

    fn of_json(&self) -> Option<Elements> {
        fn flat<'v>(value: &'v Value, all: &mut Vec<&'v Value>) {
            match value {
                Value::Array(list) => list.iter().for_each(|value| flat(value, all)),
                value => all.push(value),
            }
        }
        let mut all = Vec::new();
        flat(&self.data, &mut all);
        match &*self.datatype {
            "BYTES" => {
                all.into_iter().map(|it| Some(it.as_str()?.to_owned())).collect::<Option<_>>().map(Elements::Texts)
            }
            "INT32" | "INT64" | "UINT32" => {
                all.into_iter().map(Value::as_i64).collect::<Option<_>>().map(Elements::Numbers)
            }
            _ => None,
        }
    }
}
