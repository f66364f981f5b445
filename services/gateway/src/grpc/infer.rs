//! The Open Inference Protocol, version 2, over gRPC. `http::dialects::tensors` converts its tensors.

use std::collections::HashMap;
use std::sync::Arc;

use proto::inference as wire;
use proto::inference::grpc_inference_service_server::GrpcInferenceService;
use proto::inference::infer_parameter::ParameterChoice;
use proto::inference::model_infer_request::{InferInputTensor, InferRequestedOutputTensor};
use proto::inference::model_infer_response::InferOutputTensor;
use proto::inference::model_metadata_response::TensorMetadata;
use serde_json::Value;
use tonic::{Request, Response, Status};

use super::response;
use crate::http::dialects::tensors::{Elements, SCORE, TEXT, Tensor, conversations};
use crate::http::{ConversationScore, DialectRequest, HttpState, Others, ScoringRequest};
use crate::problem::Problem;

/// The inference service.
#[derive(Clone)]
pub(super) struct Infer(pub(super) Arc<HttpState>);

// === impl Infer ===

impl Infer {
    fn is_ready(&self, model: &str) -> Result<bool, Problem> {
        let reading = self.0.scoring.reading(model, prompt::Options::default())?;
        Ok(reading.model().listed().replicas_ready > 0)
    }

    async fn infer(
        &self,
        request: Request<wire::ModelInferRequest>,
    ) -> Result<Response<wire::ModelInferResponse>, Problem> {
        let (metadata, _, message) = request.into_parts();
        let wire::ModelInferRequest { model_name, id, parameters, inputs, outputs, raw_input_contents, .. } = message;
        check_parameters("parameters", &parameters)?;
        let is_raw = !raw_input_contents.is_empty();
        if is_raw && raw_input_contents.len() != inputs.len() {
            return Err(Problem::bad_request("raw_input_contents", "expected one entry for each input"));
        }
        let mut raw = raw_input_contents.into_iter();
        let tensors = inputs.into_iter().map(|input| tensor(input, raw.next())).collect::<Result<_, _>>()?;
        let name = wanted(outputs)?;
        let call = DialectRequest::of_message(&self.0, "kserve", metadata.into_headers(), false);
        let request =
            ScoringRequest { model: model_name, inputs: conversations(tensors)?, ..ScoringRequest::default() };
        let scores = call.scores(request).await?;
        let numbers: Vec<f32> = scores.each.iter().map(ConversationScore::score).collect();
        let shape = vec![i64::try_from(numbers.len()).unwrap_or(i64::MAX)];
        let (contents, raw_output_contents) = match is_raw {
            true => (None, vec![numbers.into_iter().flat_map(f32::to_le_bytes).collect()]),
            false => {
                let contents = wire::InferTensorContents { fp32_contents: numbers, ..Default::default() };
                (Some(contents), Vec::new())
            }
        };
        let outputs = vec![InferOutputTensor { name, datatype: "FP32".to_owned(), shape, contents }];
        let answer = wire::ModelInferResponse { model_name: scores.model, id, outputs, raw_output_contents };
        Ok(response(answer, scores.headers))
    }
}

/// Returns the requested name of the output tensor.
fn wanted(outputs: Vec<InferRequestedOutputTensor>) -> Result<String, Problem> {
    let mut outputs = outputs.into_iter();
    let first = outputs.next();
    if outputs.next().is_some() {
        return Err(Problem::bad_request("outputs", "only one output is available, the scores"));
    }
    let Some(InferRequestedOutputTensor { name, parameters }) = first else { return Ok(SCORE.to_owned()) };
    check_parameters("outputs[0].parameters", &parameters)?;
    Ok(name)
}

fn tensor(input: InferInputTensor, raw: Option<Vec<u8>>) -> Result<Tensor, Problem> {
    let InferInputTensor { name, datatype, shape, parameters, contents } = input;
    check_parameters("parameters", &parameters).map_err(|problem| problem.within(&name))?;
    let elements = match raw {
        Some(bytes) => Elements::of_bytes(&datatype, &bytes),
        None => elements(&datatype, contents.unwrap_or_default()),
    };
    let sizes = shape.into_iter().map(usize::try_from).collect::<Result<_, _>>();
    let shape = sizes.map_err(|_| Problem::bad_request("shape", "a dimension is negative").within(&name))?;
    Tensor::new(name, shape, &datatype, elements)
}

fn elements(datatype: &str, contents: wire::InferTensorContents) -> Option<Elements> {
    let wire::InferTensorContents { int_contents, int64_contents, uint_contents, bytes_contents, .. } = contents;
    Some(match datatype {
        "INT32" => Elements::Numbers(int_contents.into_iter().map(Into::into).collect()),
        "INT64" => Elements::Numbers(int64_contents),
        "UINT32" => Elements::Numbers(uint_contents.into_iter().map(Into::into).collect()),
        "BYTES" => Elements::Texts(bytes_contents.into_iter().map(String::from_utf8).collect::<Result<_, _>>().ok()?),
        _ => return None,
    })
}

/// Parameters of the protocol over HTTP, which some clients also send over gRPC. There they have no effect.
const OF_HTTP: [&str; 3] = ["binary_data", "binary_data_output", "binary_data_size"];

/// Rejects parameters that could change a score.
fn check_parameters(at: &str, given: &HashMap<String, wire::InferParameter>) -> Result<(), Problem> {
    for (name, parameter) in given.iter().filter(|(name, _)| !OF_HTTP.contains(&name.as_str())) {
        if !Others::knows(name) {
            return Err(Problem::bad_request(at, format!("unknown parameter {name:?}")));
        }
        let value = match &parameter.parameter_choice {
            Some(ParameterChoice::BoolParam(value)) => Value::from(*value),
            Some(ParameterChoice::Int64Param(value)) => Value::from(*value),
            Some(ParameterChoice::StringParam(value)) => Value::from(value.as_str()),
            // a type that is not decoded, such as a double; it is no default value
            None => Value::Bool(true),
        };
        Others::check(name, &value).map_err(|message| Problem::bad_request(at, message))?;
    }
    Ok(())
}

#[tonic::async_trait]
impl GrpcInferenceService for Infer {
    async fn server_live(
        &self,
        _request: Request<wire::ServerLiveRequest>,
    ) -> Result<Response<wire::ServerLiveResponse>, Status> {
        Ok(Response::new(wire::ServerLiveResponse { live: true }))
    }

    async fn server_ready(
        &self,
        _request: Request<wire::ServerReadyRequest>,
    ) -> Result<Response<wire::ServerReadyResponse>, Status> {
        Ok(Response::new(wire::ServerReadyResponse { ready: self.0.observer.is_ready() }))
    }

    async fn model_ready(
        &self,
        request: Request<wire::ModelReadyRequest>,
    ) -> Result<Response<wire::ModelReadyResponse>, Status> {
        let ready = self.is_ready(&request.into_inner().name)?;
        Ok(Response::new(wire::ModelReadyResponse { ready }))
    }

    async fn server_metadata(
        &self,
        _request: Request<wire::ServerMetadataRequest>,
    ) -> Result<Response<wire::ServerMetadataResponse>, Status> {
        let (name, version) = ("assay".to_owned(), env!("CARGO_PKG_VERSION").to_owned());
        Ok(Response::new(wire::ServerMetadataResponse { name, version, extensions: Vec::new() }))
    }

    async fn model_metadata(
        &self,
        request: Request<wire::ModelMetadataRequest>,
    ) -> Result<Response<wire::ModelMetadataResponse>, Status> {
        let reading = self.0.scoring.reading(&request.into_inner().name, prompt::Options::default())?;
        let tensor = |(name, datatype): (&str, &str)| {
            vec![TensorMetadata { name: name.to_owned(), datatype: datatype.to_owned(), shape: vec![-1] }]
        };
        let (name, platform) = (reading.model().name.clone(), "assay".to_owned());
        let (inputs, outputs) = (tensor(TEXT), tensor((SCORE, "FP32")));
        Ok(Response::new(wire::ModelMetadataResponse { name, platform, inputs, outputs }))
    }

    async fn model_infer(
        &self,
        request: Request<wire::ModelInferRequest>,
    ) -> Result<Response<wire::ModelInferResponse>, Status> {
        Ok(self.0.scoring.call("inference/ModelInfer", self.infer(request)).await?)
    }
}
