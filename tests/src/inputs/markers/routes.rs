//! Sends a row or a body to a model, and returns what the model reads of it. Each way in is asked twice, for its tokens
//! and for its score, and the two answers must agree.

use std::collections::BTreeSet;

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde_json::{Value, json};
use tonic::transport::Channel;

use super::episode::{Episode, chat};
use crate::support::assay::{assay, jsonl};
use crate::support::http::{header, post, post_with_head};
use crate::support::up::UpServer;

/// The tokens of a conversation, and the names of its unread parts.
#[derive(Debug, PartialEq)]
pub(super) struct ModelInput {
    pub(super) ids: Vec<u32>,
    pub(super) unread: BTreeSet<String>,
}

/// The input of the model, or the text of a refusal.
pub(super) type Reception = Result<ModelInput, String>;

impl ModelInput {
    fn from_json(ids: &Value, unread: &Value) -> Self {
        Self {
            ids: serde_json::from_value(ids.clone()).unwrap(),
            unread: serde_json::from_value(unread.clone()).unwrap_or_default(),
        }
    }
}

pub(super) fn through_dialect(up: &UpServer, address: &str, body: &Value) -> Reception {
    let (head, answer) = post_with_head(&up.endpoint, address, body);
    if !head.starts_with("HTTP/1.1 200") {
        assert!(head.starts_with("HTTP/1.1 4"), "{address} {body}: {answer}");
        return Err(answer.to_string());
    }

    let (_, explained) = post(&up.endpoint, &format!("/assay/v1/explain{address}"), body);
    let text = &explained["items"][0]["results"][0];
    assert_eq!(text["status"], "ok", "{address} {body}: {explained}");
    let input = ModelInput::from_json(&text["ids"], &text["unread"]);

    let unread = header(&head, "x-assay-unread").unwrap_or_default();
    assert_eq!(input.unread, unread.split_terminator(", ").map(str::to_owned).collect(), "{address} {body}");
    assert_eq!(header(&head, "x-assay-tokens").unwrap(), input.ids.len().to_string(), "{address} {body}");
    Ok(input)
}

pub(super) fn through_rest(up: &UpServer, row: &Value, options: &Value) -> Reception {
    let body = json!({"items": [row], "options": options});
    let [text, result] = ["/assay/v1/tokenize", "/assay/v1/score"]
        .map(|path| post(&up.endpoint, path, &body).1["items"][0]["results"][0].take());

    assert_eq!((&text["status"], &text["unread"]), (&result["status"], &result["unread"]), "{row}");
    if result["status"] == "invalid" {
        return Err(result["problem"].to_string());
    }
    let input = ModelInput::from_json(&text["ids"], &text["unread"]);
    assert_eq!(result["tokens"], input.ids.len(), "{row}");
    Ok(input)
}

/// Gives a file to `assay inspect` with the flags of the model, and to `assay score` with the server.
pub(super) fn through_file(up: &UpServer, model_flags: &[&str], rows: &[Value]) -> Vec<Reception> {
    let file = jsonl(rows.iter().cloned());
    let inspect = [&["inspect", "--json", "--input", "-"], model_flags].concat();
    let [texts, results] = [&inspect[..], &["score", "--endpoint", &up.endpoint]].map(|arguments| {
        let output = assay(arguments, file.as_bytes());
        let lines: Vec<Value> = output.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
        assert_eq!(lines.len(), rows.len(), "{}", output.stderr);
        lines
    });

    let mut receptions = Vec::new();
    for (text, result) in texts.iter().zip(&results) {
        if let Some(error) = text["error"].as_str() {
            assert_eq!(result["status"][0], "invalid", "{error}");
            receptions.push(Err(error.to_owned()));
            continue;
        }
        let input = ModelInput::from_json(&text["input_ids"], &text["unread"]);
        assert_eq!((&result["tokens"][0], &result["unread"][0]), (&json!(input.ids.len()), &text["unread"]), "{text}");
        receptions.push(Ok(input));
    }
    receptions
}

pub(super) async fn through_grpc(channel: Channel, episode: &Episode) -> Reception {
    let to_wire = |message: Value| v1::Message {
        role: message["role"].as_str().unwrap().to_owned(),
        content: message["content"].as_str().unwrap_or_default().to_owned(),
        tool_calls: message.get("tool_calls").map(Value::to_string).unwrap_or_default(),
        extra: json!({"reasoning_content": message["reasoning_content"]}).to_string(),
        ..v1::Message::default()
    };
    let messages = v1::Messages { messages: episode.messages(chat).into_iter().map(to_wire).collect() };
    let items = vec![v1::Item {
        tools: episode.tools().map(|tools| tools.to_string()).unwrap_or_default(),
        rubric: episode.criterion.as_ref().map(|text| json!([text]).to_string()).unwrap_or_default(),
        ..v1::item::Input::Messages(messages).into()
    }];

    let mut client = RewardServiceClient::new(channel);
    let texts = client.tokenize(v1::TokenizeRequest { items: items.clone(), options: None }).await.unwrap();
    let results = client.score(v1::ScoreRequest { items, options: None }).await.unwrap();
    let text = texts.into_inner().items.remove(0).conversations.remove(0);
    let result = results.into_inner().items.remove(0).results.remove(0);

    assert_eq!((text.status(), &text.unread), (result.status(), &result.unread), "{}", result.error);
    if result.status() == v1::Status::Invalid {
        return Err(result.error);
    }
    assert_eq!(result.tokens as usize, text.ids.len());
    Ok(ModelInput { ids: text.ids, unread: text.unread.into_iter().collect() })
}

/// Returns the number of tokens and the unread parts that the gRPC protocols of other servers report for a pair.
pub(super) async fn through_grpc_dialects(channel: Channel, prompt: &str, response: &str) -> [(usize, String); 2] {
    use proto::tei::v1::predict_client::PredictClient;
    use proto::tei::v1::rerank_client::RerankClient;
    use proto::tei::v1::{PredictPairRequest, RerankRequest};

    let pair = PredictPairRequest { inputs: vec![prompt.to_owned(), response.to_owned()], ..Default::default() };
    let ranking = RerankRequest { query: prompt.to_owned(), texts: vec![response.to_owned()], ..Default::default() };
    let predicted = PredictClient::new(channel.clone()).predict_pair(pair).await.unwrap();
    let ranked = RerankClient::new(channel).rerank(ranking).await.unwrap();

    [predicted.metadata(), ranked.metadata()].map(|metadata| {
        let text = |name| metadata.get(name).map_or("", |value| value.to_str().unwrap());
        (text("x-assay-tokens").parse().unwrap(), text("x-assay-unread").to_owned())
    })
}
