//! The estimated weight of a message is close to the memory that decoding takes, and never just a fraction of it.

use super::*;
use crate::v1::item::Input;
use crate::v1::{self, group};

fn item(input: Input) -> Item {
    Item::from(input)
}

fn group(responses: usize) -> Item {
    let prompt = Some(group::Prompt::Text("p".to_owned()));
    let responses = vec![String::new(); responses];
    item(Input::Group(v1::Group { prompt, responses }))
}

#[test]
fn weight_counts_the_decoded_size_of_small_fields() {
    let request = |item: &Item| v1::ScoreStreamRequest { id: 7, item: Some(item.clone()), options: None };
    let messages = v1::Messages { messages: vec![Message::default(); 100] };
    let cases = [
        (item(Input::Text("x".repeat(5000))), 1, size_of::<Item>()),
        (group(1000), 1000, 1000 * size_of::<String>()),
        (item(Input::Messages(messages)), 1, 100 * size_of::<Message>()),
        (item(Input::TokenIds(v1::TokenIds { ids: vec![1; 3000] })), 1, 3000 * 4),
    ];

    for (item, conversations, field_bytes) in cases {
        let min_bytes = conversations * CONVERSATION_BYTES + field_bytes;
        let streamed = estimate_decoded_bytes("/assay.v1.RewardService/ScoreStream", &request(&item).encode_to_vec());
        assert!((min_bytes..2 * min_bytes + 4096).contains(&streamed), "{streamed}, and it takes {min_bytes}");
        let items = v1::ScoreRequest { items: vec![item; 3], options: None }.encode_to_vec();
        for rpc in ["Score", "Tokenize"] {
            assert_eq!(estimate_decoded_bytes(&format!("/assay.v1.RewardService/{rpc}"), &items), 3 * streamed);
        }
        assert_eq!(estimate_decoded_bytes("/grpc.health.v1.Health/Check", &items), 0);
    }
}

#[test]
fn ids_that_are_not_packed_count_too() {
    // field 4 of an item holds field 1 three times, each a number by itself
    let ids = [8, 1, 8, 2, 8, 3];
    let item = [&[0x22, ids.len() as u8][..], &ids].concat();
    let message = [&[0x12, item.len() as u8][..], &item].concat();
    let decoded = v1::ScoreStreamRequest::decode(&*message).unwrap().item.unwrap();

    assert_eq!(decoded.input, Some(Input::TokenIds(v1::TokenIds { ids: vec![1, 2, 3] })));
    let weight = estimate_decoded_bytes("/assay.v1.RewardService/ScoreStream", &message);
    assert_eq!(weight, ITEM.size + 3 * size_of::<u32>());
}

#[test]
fn the_weight_of_truncated_or_damaged_messages_is_bounded() {
    let intact = v1::ScoreRequest { items: vec![group(20); 5], options: None }.encode_to_vec();
    for length in 0..intact.len() {
        assert!(
            estimate_decoded_bytes("/assay.v1.RewardService/Score", &intact[..length])
                <= estimate_decoded_bytes("/assay.v1.RewardService/Score", &intact)
        );
    }

    let mut state = 7_u64;
    for _ in 0..10_000 {
        let mut bytes = intact.clone();
        for _ in 0..8 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let index = (state >> 33) as usize % bytes.len();
            bytes[index] = (state >> 20) as u8;
        }
        // the weight grows with the bytes, at most at the rate of the heaviest field
        let max_bytes = bytes.len() * (CONVERSATION_BYTES + size_of::<Message>() + 64);
        assert!(estimate_decoded_bytes("/assay.v1.RewardService/Score", &bytes) <= max_bytes);
        let _ = v1::ScoreRequest::decode(&*bytes);
    }
}

#[test]
fn tensors_and_pairs_of_small_parts_are_counted() {
    use crate::inference::model_infer_request::InferInputTensor;
    use crate::inference::{InferTensorContents, ModelInferRequest};
    use crate::tei::v1::{PredictPairRequest, RerankRequest};

    let infer = |request: &ModelInferRequest| {
        estimate_decoded_bytes("/inference.GRPCInferenceService/ModelInfer", &request.encode_to_vec())
    };
    let min_bytes = 1000 * size_of::<Vec<u8>>();
    let contents = InferTensorContents { bytes_contents: vec![Vec::new(); 1000], ..InferTensorContents::default() };
    let tensor = InferInputTensor { contents: Some(contents), ..InferInputTensor::default() };
    assert!(infer(&ModelInferRequest { inputs: vec![tensor], ..ModelInferRequest::default() }) >= min_bytes);

    let raw_input_contents = vec![vec![0; 4000]];
    assert!(infer(&ModelInferRequest { raw_input_contents, ..ModelInferRequest::default() }) >= min_bytes);

    let ids = InferTensorContents { int64_contents: vec![1; 1000], ..InferTensorContents::default() };
    let tensor = InferInputTensor { contents: Some(ids), ..InferInputTensor::default() };
    assert!(infer(&ModelInferRequest { inputs: vec![tensor], ..ModelInferRequest::default() }) >= 16 * 1000);

    let texts = vec![String::new(); 1000];
    let pair = PredictPairRequest { inputs: texts.clone(), ..PredictPairRequest::default() };
    assert!(estimate_decoded_bytes("/tei.v1.Predict/PredictPair", &pair.encode_to_vec()) >= min_bytes);
    let rerank = RerankRequest { texts, ..RerankRequest::default() };
    assert!(estimate_decoded_bytes("/tei.v1.Rerank/Rerank", &rerank.encode_to_vec()) >= min_bytes);
}
