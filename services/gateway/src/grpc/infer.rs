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

use super::response_with_headers;
use crate::exchange::tensors::{self, Elements, INPUT_DATATYPE, INPUT_NAME, OUTPUT_DATATYPE, OUTPUT_NAME, Tensor};
use crate::exchange::{ConversationScore, DialectRequest, GatewayState, OtherFields, ScoreParams};
use crate::problem::Problem;

/// The inference service.
pub(super) struct InferHandler {
    pub(super) state: Arc<GatewayState>,
}

/// Parameters of the protocol over HTTP, which some clients also send over gRPC. There they have no effect.
const HTTP_ONLY_PARAMETERS: [&str; 3] = ["binary_data", "binary_data_output", "binary_data_size"];

// === impl Infer ===

impl InferHandler {
    fn is_ready(&self, model: &str) -> Result<bool, Problem> {
        let options = self.state.scoring.default_options(model)?;
        Ok(options.reward().listing().replicas_ready > 0)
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
        let tensors = inputs.into_iter().map(|input| convert_tensor(input, raw.next())).collect::<Result<_, _>>()?;
        let name = output_name(outputs)?;

        let request = DialectRequest::from_grpc(&self.state, "kserve", metadata.into_headers(), false);
        let params = ScoreParams { model: model_name, inputs: tensors::to_inputs(tensors)?, ..ScoreParams::default() };
        let scores = request.score(params).await?;

        // the output is raw if the inputs were
        let values: Vec<f32> = scores.conversations.iter().map(ConversationScore::score).collect();
        let shape = vec![i64::try_from(values.len()).unwrap_or(i64::MAX)];
        let mut output = InferOutputTensor { name, datatype: OUTPUT_DATATYPE.to_owned(), shape, contents: None };
        let mut raw_output_contents = Vec::new();
        if is_raw {
            raw_output_contents.push(values.into_iter().flat_map(f32::to_le_bytes).collect());
        } else {
            output.contents = Some(wire::InferTensorContents { fp32_contents: values, ..Default::default() });
        }

        let response =
            wire::ModelInferResponse { model_name: scores.model, id, outputs: vec![output], raw_output_contents };
        Ok(response_with_headers(response, scores.headers))
    }
}

/// Returns the requested name of the output tensor.
fn output_name(outputs: Vec<InferRequestedOutputTensor>) -> Result<String, Problem> {
    let mut outputs = outputs.into_iter();
    let first = outputs.next();
    if outputs.next().is_some() {
        return Err(Problem::bad_request("outputs", "only one output is available, the scores"));
    }
    let Some(InferRequestedOutputTensor { name, parameters }) = first else { return Ok(OUTPUT_NAME.to_owned()) };
    check_parameters("outputs[0].parameters", &parameters)?;
    Ok(name)
}

fn convert_tensor(input: InferInputTensor, raw: Option<Vec<u8>>) -> Result<Tensor, Problem> {
    let InferInputTensor { name, datatype, shape, parameters, contents } = input;
    check_parameters("parameters", &parameters).map_err(|problem| problem.within(&name))?;
    let elements = match raw {
        Some(bytes) => Elements::from_bytes(&datatype, &bytes),
        None => convert_elements(&datatype, contents.unwrap_or_default()),
    };

    let sizes = shape.into_iter().map(usize::try_from).collect::<Result<_, _>>();
    let shape = sizes.map_err(|_| Problem::bad_request("shape", "a dimension is negative").within(&name))?;
    Tensor::new(name, shape, &datatype, elements)
}

fn convert_elements(datatype: &str, contents: wire::InferTensorContents) -> Option<Elements> {
    let wire::InferTensorContents { int_contents, int64_contents, uint_contents, bytes_contents, .. } = contents;
    Some(match datatype {
        "INT32" => Elements::Numbers(int_contents.into_iter().map(Into::into).collect()),
        "INT64" => Elements::Numbers(int64_contents),
        "UINT32" => Elements::Numbers(uint_contents.into_iter().map(Into::into).collect()),
        "BYTES" => Elements::Texts(bytes_contents.into_iter().map(String::from_utf8).collect::<Result<_, _>>().ok()?),
        _ => return None,
    })
}

/// Rejects parameters that could change a score.
fn check_parameters(path: &str, parameters: &HashMap<String, wire::InferParameter>) -> Result<(), Problem> {
    for (name, parameter) in parameters.iter().filter(|(name, _)| !HTTP_ONLY_PARAMETERS.contains(&name.as_str())) {
        if !OtherFields::is_known(name) {
            return Err(Problem::bad_request(path, format!("unknown parameter {name:?}")));
        }

        let value = match &parameter.parameter_choice {
            Some(ParameterChoice::BoolParam(value)) => Value::from(*value),
            Some(ParameterChoice::Int64Param(value)) => Value::from(*value),
            Some(ParameterChoice::StringParam(value)) => Value::from(value.as_str()),
            // a type that is not decoded, such as a double; it is no default value
            None => Value::Bool(true),
        };
        OtherFields::check(name, &value).map_err(|message| Problem::bad_request(path, message))?;
    }
    Ok(())
}

#[tonic::async_trait]
impl GrpcInferenceService for InferHandler {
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
        Ok(Response::new(wire::ServerReadyResponse { ready: self.state.observer.is_ready() }))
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
        Ok(Response::new(wire::ServerMetadataResponse {
            name: "assay".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            extensions: Vec::new(),
        }))
    }

    async fn model_metadata(
        &self,
        request: Request<wire::ModelMetadataRequest>,
    ) -> Result<Response<wire::ModelMetadataResponse>, Status> {
        let options = self.state.scoring.default_options(&request.into_inner().name)?;
        let tensor = |name: &str, datatype: &str| TensorMetadata {
            name: name.to_owned(),
            datatype: datatype.to_owned(),
            shape: vec![-1],
        };

        Ok(Response::new(wire::ModelMetadataResponse {
            name: options.reward().name.clone(),
            platform: "assay".to_owned(),
            inputs: vec![tensor(INPUT_NAME, INPUT_DATATYPE)],
            outputs: vec![tensor(OUTPUT_NAME, OUTPUT_DATATYPE)],
        }))
    }

    async fn model_infer(
        &self,
        request: Request<wire::ModelInferRequest>,
    ) -> Result<Response<wire::ModelInferResponse>, Status> {
        Ok(self.state.scoring.call("inference/ModelInfer", self.infer(request)).await?)
    }
}
