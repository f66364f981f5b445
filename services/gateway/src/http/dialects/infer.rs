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

use crate::exchange::tensors::{self, Elements, INPUT_DATATYPE, INPUT_NAME, OUTPUT_DATATYPE, OUTPUT_NAME, Tensor};
use crate::exchange::{
    ClientProfile, ConversationScore, DialectRequest, OtherFields, ScoreParams, parse_json, plain_error,
};
use crate::http::Route;
use crate::problem::Problem;
use crate::scoring::ModelListing;

pub(in crate::http) const ROUTES: &[Route] = &[
    Route::post("/v2/models/{model}/infer", &CLIENTS, |request| Box::pin(infer(request))),
    Route::post("/v2/models/{model}/versions/{version}/infer", &CLIENTS, |request| Box::pin(infer(request))),
    Route::get("/v2/models/{model}", &CLIENTS, |request| Box::pin(async move { metadata(&request) })),
    Route::get("/v2/models/{model}/versions/{version}", &CLIENTS, |request| {
        Box::pin(async move { metadata(&request) })
    }),
    Route::get("/v2/models/{model}/ready", &CLIENTS, |request| Box::pin(async move { model_ready(&request) })),
    Route::get("/v2/models/{model}/versions/{version}/ready", &CLIENTS, |request| {
        Box::pin(async move { model_ready(&request) })
    }),
    Route::get("/v2/health/ready", &CLIENTS, |request| Box::pin(async move { ready(&request) })),
    Route::get("/v2/health/live", &CLIENTS, |_| Box::pin(async { Ok(Json(json!({ "live": true })).into_response()) })),
    Route::get("/v2", &CLIENTS, |_| Box::pin(async { Ok(Json(server_metadata()).into_response()) })),
];

const CLIENTS: ClientProfile = ClientProfile { wait_timeout: None, error_body: plain_error };

/// The length of the JSON in bytes, if Triton's binary tensors follow it.
const JSON_LENGTH_HEADER: HeaderName = HeaderName::from_static("inference-header-content-length");

/// The JSON part of a request.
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
    others: OtherFields,
}

/// A tensor whose elements are in `data`, or in the bytes after the JSON.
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
    _others: OtherFields,
}

#[derive(Deserialize)]
struct RequestedOutput {
    name: String,
    #[serde(default)]
    parameters: Parameters,
    #[serde(flatten)]
    _others: OtherFields,
}

/// The parameters of a request or a tensor. They say which tensors are sent as bytes.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Parameters {
    binary_data: Option<bool>,
    binary_data_output: Option<bool>,
    binary_data_size: Option<usize>,
    #[serde(flatten)]
    _others: OtherFields,
}

/// The JSON part of a response.
#[derive(Serialize)]
struct InferResponse {
    model_name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    outputs: [OutputTensor; 1],
}

/// The scores: in `data`, or in the bytes after the JSON, whose size is then in `parameters`.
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

async fn infer(request: DialectRequest) -> Result<Response, Problem> {
    let (json, mut binary) = split_body(&request)?;
    let InferRequest { id, parameters, inputs, outputs, others, .. } = parse_json(json)?;
    let tensors = inputs.into_iter().map(|input| input.into_tensor(&mut binary)).collect::<Result<_, _>>()?;

    let params = ScoreParams { inputs: tensors::to_inputs(tensors)?, ..ScoreParams::new(&others) };
    if let Some(format) = request.explain {
        return request.tokenize(params).await.map(format);
    }
    let scores = request.score(params).await?;
    let values: Vec<_> = scores.conversations.iter().map(ConversationScore::score).collect();

    let requested = outputs.first();
    let wants_binary = requested.and_then(|output| output.parameters.binary_data).or(parameters.binary_data_output);
    let name = requested.map_or_else(|| OUTPUT_NAME.to_owned(), |output| output.name.clone());
    let mut output =
        OutputTensor { name, shape: [values.len()], datatype: OUTPUT_DATATYPE, parameters: None, data: None };
    let mut bytes = Vec::new();
    if wants_binary.unwrap_or_default() {
        bytes.extend(values.iter().flat_map(|value| value.to_le_bytes()));
        output.parameters = Some(json!({ "binary_data_size": bytes.len() }));
    } else {
        output.data = Some(values);
    }

    let response = InferResponse { model_name: scores.model, id, outputs: [output] };
    if bytes.is_empty() {
        return Ok((scores.headers, Json(response)).into_response());
    }
    let mut body = serde_json::to_vec(&response).map_err(|_| Problem::internal())?;
    let headers = [(JSON_LENGTH_HEADER, body.len().to_string()), (CONTENT_TYPE, "application/octet-stream".to_owned())];
    body.extend(bytes);
    Ok((scores.headers, headers, body).into_response())
}

/// Splits the body into its JSON, and the bytes of tensors after it.
fn split_body(request: &DialectRequest) -> Result<(&[u8], &[u8]), Problem> {
    let json_length = match request.headers.get(&JSON_LENGTH_HEADER) {
        Some(header) => header.to_str().ok().and_then(|text| text.parse().ok()),
        None => Some(request.body.len()),
    };

    let invalid = || {
        Problem::bad_request(JSON_LENGTH_HEADER.as_str(), "expected the length in bytes of the JSON part of the body")
    };
    json_length.and_then(|length| request.body.split_at_checked(length)).ok_or_else(invalid)
}

/// Returns the readiness of the server. The specification has the field `live`, and KServe's client reads `ready`.
fn ready(request: &DialectRequest) -> Result<Response, Problem> {
    request.check_ready().map(|()| Json(json!({ "live": true, "ready": true })).into_response())
}

fn model_ready(request: &DialectRequest) -> Result<Response, Problem> {
    match request.reward()?.listing() {
        ModelListing { replicas_ready: 0, .. } => Err(Problem::new(ProblemCode::Unavailable, "no replica is ready")),
        ModelListing { name, .. } => Ok(Json(json!({ "name": name, "ready": true })).into_response()),
    }
}

fn server_metadata() -> Value {
    json!({ "name": "assay", "version": env!("CARGO_PKG_VERSION"), "extensions": ["binary_tensor_data"] })
}

fn metadata(request: &DialectRequest) -> Result<Response, Problem> {
    let name = &request.reward()?.name;
    let tensor = |name, datatype| json!([{ "name": name, "datatype": datatype, "shape": [-1] }]);
    let inputs = tensor(INPUT_NAME, INPUT_DATATYPE);
    let outputs = tensor(OUTPUT_NAME, OUTPUT_DATATYPE);
    Ok(Json(json!({ "name": name, "platform": "assay", "inputs": inputs, "outputs": outputs })).into_response())
}

// === impl InputTensor ===

impl InputTensor {
    /// Reads the elements from `data`, or takes them from the start of `rest`, the bytes after the JSON.
    fn into_tensor(self, rest: &mut &[u8]) -> Result<Tensor, Problem> {
        let elements = match self.parameters.binary_data_size {
            Some(size) => {
                let too_large =
                    || Problem::bad_request("binary_data_size", "exceeds the bytes that remain after the JSON");
                let (bytes, remainder) = rest.split_at_checked(size).ok_or_else(|| too_large().within(&self.name))?;
                *rest = remainder;
                Elements::from_bytes(&self.datatype, bytes)
            }
            None => self.json_elements(),
        };
        Tensor::new(self.name, self.shape, &self.datatype, elements)
    }

    /// Returns the elements of `data`, which may be nested lists; None if they do not match the datatype.
    fn json_elements(&self) -> Option<Elements> {
        fn flatten<'v>(value: &'v Value, values: &mut Vec<&'v Value>) {
            match value {
                Value::Array(list) => list.iter().for_each(|value| flatten(value, values)),
                value => values.push(value),
            }
        }

        let mut values = Vec::new();
        flatten(&self.data, &mut values);

        match &*self.datatype {
            "BYTES" => values
                .into_iter()
                .map(|value| Some(value.as_str()?.to_owned()))
                .collect::<Option<_>>()
                .map(Elements::Texts),
            "INT32" | "INT64" | "UINT32" => {
                values.into_iter().map(Value::as_i64).collect::<Option<_>>().map(Elements::Numbers)
            }
            _ => None,
        }
    }
}
