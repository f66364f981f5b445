//! The gRPC services: those of `assay.v1`, and those of other servers, in a file each.

mod convert;
mod infer;
mod reward;
mod stream;
mod tei;

use std::sync::Arc;

use proto::inference::grpc_inference_service_server::GrpcInferenceServiceServer;
use proto::tei::v1::info_server::InfoServer;
use proto::tei::v1::predict_server::PredictServer;
use proto::tei::v1::rerank_server::RerankServer;
use proto::v1::reward_service_server::RewardServiceServer;
use proto::v1::status_service_server::StatusServiceServer;
use proto::v1::version_service_server::VersionServiceServer;
use runtime::axum::http::HeaderMap;
use runtime::health::{self, ServiceNames};
use tonic::metadata::MetadataMap;
use tonic::service::Routes;
use tonic::{Extensions, Response};

use self::infer::InferHandler;
use self::reward::RewardHandler;
use self::tei::TeiHandler;
use crate::exchange::GatewayState;

/// The services of a gateway, for health checks.
pub const SERVICES: ServiceNames = ServiceNames {
    control: &["assay.v1.StatusService", "assay.v1.VersionService", "tei.v1.Info"],
    work: &["assay.v1.RewardService", "inference.GRPCInferenceService", "tei.v1.Predict", "tei.v1.Rerank"],
};

/// Adds the gateway's services to `routes`.
///
/// # Errors
/// Returns an error if the descriptors for reflection are invalid.
pub(crate) fn routes(state: &Arc<GatewayState>, routes: Routes) -> Result<Routes, tonic_reflection::server::Error> {
    let max_bytes = state.scoring.max_message_bytes;
    let reward = RewardHandler { scoring: Arc::clone(&state.scoring) };
    let tei = TeiHandler { state: Arc::clone(state) };
    let infer = InferHandler { state: Arc::clone(state) };
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(proto::PUBLIC_DESCRIPTORS)
            .register_encoded_file_descriptor_set(health::DESCRIPTORS)
    };

    Ok(routes
        .add_service(
            RewardServiceServer::new(reward).max_decoding_message_size(max_bytes).max_encoding_message_size(usize::MAX),
        )
        .add_service(StatusServiceServer::new(state.observer.clone()))
        .add_service(VersionServiceServer::from_arc(Arc::clone(&state.versions)))
        .add_service(
            RerankServer::new(tei.clone()).max_decoding_message_size(max_bytes).max_encoding_message_size(usize::MAX),
        )
        .add_service(InfoServer::new(tei.clone()))
        .add_service(PredictServer::new(tei).max_decoding_message_size(max_bytes))
        .add_service(GrpcInferenceServiceServer::new(infer).max_decoding_message_size(max_bytes))
        .add_service(reflection().build_v1()?)
        .add_service(reflection().build_v1alpha()?))
}

/// Returns true for the methods that observe or manage the gateway. `/grpc.` covers health and reflection.
pub(crate) fn is_control_path(path: &str) -> bool {
    const PREFIXES: [&str; 4] =
        ["/assay.v1.StatusService/", "/assay.v1.VersionService/", "/assay.v1.RewardService/ListModels", "/grpc."];
    PREFIXES.iter().any(|prefix| path.starts_with(prefix))
}

/// Creates a response with HTTP headers as its metadata.
fn response_with_headers<M>(message: M, headers: HeaderMap) -> Response<M> {
    Response::from_parts(MetadataMap::from_headers(headers), message, Extensions::default())
}
