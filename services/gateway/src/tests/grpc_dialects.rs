//! Tests of gRPC clients of other servers: they get the same scores as our own, and an error where there is none.

use proto::inference as oip;
use proto::inference::grpc_inference_service_client::GrpcInferenceServiceClient;
use proto::inference::model_infer_request::InferInputTensor;
use proto::tei::v1 as tei;
use proto::tei::v1::info_client::InfoClient;
use proto::tei::v1::predict_client::PredictClient;
use proto::tei::v1::rerank_client::RerankClient;
use tokio_stream::StreamExt as _;
use tonic::Code;

use super::cluster::*;

fn predict(inputs: &str) -> tei::PredictRequest {
    tei::PredictRequest { inputs: inputs.to_owned(), ..tei::PredictRequest::default() }
}

fn tensor(datatype: &str, shape: &[i64]) -> InferInputTensor {
    InferInputTensor {
        name: "input".to_owned(),
        datatype: datatype.to_owned(),
        shape: shape.to_vec(),
        ..InferInputTensor::default()
    }
}

fn infer(inputs: Vec<InferInputTensor>, raw: &[&[u8]]) -> oip::ModelInferRequest {
    let raw_input_contents = raw.iter().map(|bytes| bytes.to_vec()).collect();
    oip::ModelInferRequest {
        model_name: "m".to_owned(),
        id: "mine".to_owned(),
        inputs,
        raw_input_contents,
        ..oip::ModelInferRequest::default()
    }
}

#[tokio::test]
async fn clients_of_text_embeddings_inference_get_scores() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let mut client = PredictClient::new(cluster.channel.clone());
    let text_score = cluster.score_of(text("a b")).await;
    let pair_score = cluster.score_of(conversation("p", "r")).await;

    let answer = client.predict(predict("a b")).await.unwrap();
    assert_eq!(answer.metadata().get("x-assay-activation").unwrap(), "none");

    let answer = answer.into_inner();
    assert_eq!(answer.predictions, [tei::Prediction { score: text_score, label: "LABEL_0".to_owned() }]);
    assert!(answer.metadata.unwrap().compute_tokens > 1);

    let inputs = vec!["p".to_owned(), "r".to_owned()];
    let pair = tei::PredictPairRequest { inputs, ..tei::PredictPairRequest::default() };
    assert_eq!(client.predict_pair(pair).await.unwrap().into_inner().predictions[0].score, pair_score);

    let squashed = tei::PredictRequest { raw_scores: Some(false), ..predict("a b") };
    let score = client.predict(squashed).await.unwrap().into_inner().predictions[0].score;
    assert!((f64::from(score) - 1.0 / (1.0 + (-f64::from(text_score)).exp())).abs() < 1e-6);

    let query = "p".to_owned();
    let texts = vec!["x".to_owned(), "r".to_owned()];
    let request = tei::RerankRequest { query, texts, return_text: true, ..tei::RerankRequest::default() };
    let ranks = RerankClient::new(cluster.channel.clone()).rerank(request).await.unwrap().into_inner().ranks;
    let rank = ranks.iter().find(|rank| rank.index == 1).unwrap();
    assert_eq!((rank.score, rank.text.as_deref()), (pair_score, Some("r")));
    assert!(ranks[0].score >= ranks[1].score);

    let info = InfoClient::new(cluster.channel.clone()).info(tei::InfoRequest {}).await.unwrap().into_inner();
    assert_eq!((&*info.model_id, info.model_type(), info.max_input_length), ("m", tei::ModelType::Classifier, 512));
}

#[tokio::test]
async fn a_tei_stream_is_answered_in_order_until_the_first_error() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let mut client = PredictClient::new(cluster.channel.clone());
    let texts: Vec<String> = (0..50).map(|number| "a ".repeat(1 + number % 7)).collect();
    let requests = tokio_stream::iter(texts.iter().map(|text| predict(text)).collect::<Vec<_>>());

    let mut answers = client.predict_stream(requests).await.unwrap().into_inner();
    for input in &texts {
        let answer = answers.next().await.unwrap().unwrap();
        assert_eq!(answer.predictions[0].score, cluster.score_of(text(input)).await);
    }
    assert!(answers.next().await.is_none());

    let requests = tokio_stream::iter([predict("a"), predict(""), predict("b")]);
    let mut answers = client.predict_stream(requests).await.unwrap().into_inner();
    assert!(answers.next().await.unwrap().is_ok());
    assert_eq!(answers.next().await.unwrap().unwrap_err().code(), Code::InvalidArgument);
}

#[tokio::test]
async fn triton_and_kserve_clients_get_scores_in_their_own_encoding() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let mut client = GrpcInferenceServiceClient::new(cluster.channel.clone());
    let scores = [cluster.score_of(text("a")).await, cluster.score_of(text("b")).await];

    // as KServe's clients do
    let contents = oip::InferTensorContents { bytes_contents: vec![b"a".into(), b"b".into()], ..Default::default() };
    let typed = InferInputTensor { contents: Some(contents), ..tensor("BYTES", &[2]) };
    let answer = client.model_infer(infer(vec![typed], &[])).await.unwrap().into_inner();
    assert_eq!((&*answer.model_name, &*answer.id), ("m", "mine"));
    assert_eq!((&answer.outputs[0].shape[..], &*answer.outputs[0].datatype), (&[2][..], "FP32"));
    assert_eq!(answer.outputs[0].contents.as_ref().unwrap().fp32_contents, scores);

    // as Triton's clients do
    let raw = infer(vec![tensor("BYTES", &[2, 1])], &[b"\x01\0\0\0a\x01\0\0\0b"]);
    let answer = client.model_infer(raw).await.unwrap().into_inner();
    let bytes = scores.iter().flat_map(|score| score.to_le_bytes()).collect::<Vec<_>>();
    assert_eq!((answer.raw_output_contents, &answer.outputs[0].contents), (vec![bytes], &None));

    // rows of token ids; the second is shorter
    let ids: Vec<u8> = [2, 10, 11, 2, 12, 0].into_iter().flat_map(i32::to_le_bytes).collect();
    let lengths = InferInputTensor { name: "sequence_lengths".to_owned(), ..tensor("INT64", &[2]) };
    let length_bytes = [3_i64, 2].into_iter().flat_map(i64::to_le_bytes).collect::<Vec<_>>();
    let raw = infer(vec![tensor("INT32", &[2, 3]), lengths], &[&ids, &length_bytes]);
    let answer = client.model_infer(raw).await.unwrap().into_inner();
    let id_scores = [cluster.score_of(self::ids(&[2, 10, 11])).await, cluster.score_of(self::ids(&[2, 12])).await];
    assert_eq!(
        answer.raw_output_contents[0],
        id_scores.iter().flat_map(|score| score.to_le_bytes()).collect::<Vec<_>>()
    );

    assert!(client.server_live(oip::ServerLiveRequest {}).await.unwrap().into_inner().live);
    assert!(client.server_ready(oip::ServerReadyRequest {}).await.unwrap().into_inner().ready);

    let ready = oip::ModelReadyRequest { name: "m".to_owned(), version: String::new() };
    assert!(client.model_ready(ready).await.unwrap().into_inner().ready);

    let metadata = oip::ModelMetadataRequest { name: "/models/m".to_owned(), version: String::new() };
    let metadata = client.model_metadata(metadata).await.unwrap().into_inner();
    assert_eq!((&*metadata.name, &*metadata.inputs[0].datatype), ("m", "BYTES"));
}

#[tokio::test]
async fn invalid_messages_are_refused_with_the_field_names_of_their_protocol() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let mut client = GrpcInferenceServiceClient::new(cluster.channel.clone());
    let one_text: &[&[u8]] = &[b"\x01\0\0\0a"];
    let unknown = [("shared_memory_region".to_owned(), oip::InferParameter::default())].into();
    let cases = [
        (infer(vec![], &[]), "inputs: expected one tensor of texts"),
        (infer(vec![tensor("BYTES", &[2])], one_text), "input.shape: [2] does not match 1 elements"),
        (infer(vec![tensor("BYTES", &[-1])], one_text), "input.shape: a dimension is negative"),
        (infer(vec![tensor("FP32", &[1])], &[b"abcd"]), "input.data: expected elements of FP32"),
        (infer(vec![tensor("BYTES", &[1])], &[b"\x09\0\0\0a"]), "input.data: expected elements of BYTES"),
        (infer(vec![tensor("BYTES", &[1]); 2], one_text), "raw_input_contents: expected one entry for each input"),
        (
            infer(vec![InferInputTensor { parameters: unknown, ..tensor("BYTES", &[1]) }], one_text),
            "input.parameters: unknown parameter \"shared_memory_region\"",
        ),
        (infer(vec![tensor("BYTES", &[1])], &[b"\0\0\0\0"]), "inputs[0]: text is empty"),
    ];

    for (request, expected) in cases {
        let (actual, message) = code(client.model_infer(request).await);
        assert!(actual == Code::InvalidArgument && message.contains(expected), "{expected}: {actual:?} {message}");
    }
    let mut client = PredictClient::new(cluster.channel.clone());
    let without_side = tei::PredictRequest { truncate: true, ..predict("a") };
    assert!(code(client.predict(without_side).await).1.starts_with("truncate: also set truncation_direction"));

    let left = Some(tei::TruncationDirection::Left.into());
    let long = tei::PredictRequest { truncate: true, truncation_direction: left, ..predict(&"a ".repeat(MAX_LENGTH)) };
    assert!(client.predict(long).await.is_ok());

    let three = tei::PredictPairRequest { inputs: vec!["a".to_owned(); 3], ..tei::PredictPairRequest::default() };
    assert_eq!(code(client.predict_pair(three).await).0, Code::InvalidArgument);
}
