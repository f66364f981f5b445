//! Tests of successful calls.

use std::time::{Duration, Instant};

use conversation::{Message, Role as Speaker};
use proto::v1;
use proto::v1::{Bos, Status};
use protocol::MIN_SHARED_PREFIX;
use tokio::time::sleep;

use super::cluster::*;
use super::fake::{ReplicaBehavior, score};
use crate::TENANT_KEY;

/// Returns the token ids that the encoder produces for a conversation.
fn encoded(prompt: &str, response: &str) -> Vec<u32> {
    let turns = vec![Message::new(Speaker::User, prompt), Message::new(Speaker::Assistant, response)];
    encoder().encode(&conversation::Input::messages(turns), &prompt::Options::default()).items.remove(0).unwrap().ids
}

const PROMPT: &str = "Jane has 12 apples. She gives 4 apples to her friend Mark. How many has she?";

#[tokio::test]
async fn every_kind_of_item_gets_the_score_of_its_tokens_in_order() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    let expected: Vec<serde_json::Value> = golden_conversations();
    let input_ids: Vec<u32> = serde_json::from_value(expected[0]["input_ids"].clone()).unwrap();
    let messages = &expected[0]["messages"];
    let turn = |index: usize| messages[index]["content"].as_str().unwrap();
    let items = vec![
        conversation(turn(0), turn(1)),
        group(PROMPT, &["8", "eight", "I do not know"]),
        ids(&input_ids[..50]),
        text("<bos>some text"),
    ];

    let request = v1::ScoreRequest { items, options: None };
    let response = cluster.client.clone().score(request).await.unwrap().into_inner();

    let shape: Vec<_> = response.items.iter().map(|item| item.results.len()).collect();
    assert_eq!(shape, [1, 3, 1, 1]);

    let results: Vec<_> = response.items.iter().flat_map(|item| &item.results).collect();
    let sequences = [input_ids.clone(), encoded(PROMPT, "8"), encoded(PROMPT, "eight")];
    for (result, ids) in results.iter().zip(&sequences) {
        assert_eq!((result.score, result.tokens as usize), (Some(score(ids)), ids.len()));
    }
    assert_eq!(results[4].score, Some(score(&input_ids[..50])));

    for result in &results {
        assert_eq!((result.status(), result.generation, &*result.fingerprint), (Status::Ok, 3, "fingerprint"));
        assert_eq!((result.truncated_from, &*result.error), (0, ""));
    }

    // tokens that the group shares count for none of its conversations
    assert!(results[1].computed_tokens + (MIN_SHARED_PREFIX as u32) < results[1].tokens);

    let timing = response.timing.unwrap();
    assert!(timing.queue_seconds > 0.0 && timing.compute_seconds > 0.0, "{timing:?}");
    assert_eq!(fakes[0].pieces(), 4);
}

fn golden_conversations() -> Vec<serde_json::Value> {
    let expected: serde_json::Value = serde_json::from_slice(&golden("expected.json")).unwrap();
    let list = if expected.is_array() { &expected } else { &expected["conversations"] };
    list.as_array().unwrap().clone()
}

#[tokio::test]
async fn a_failed_conversation_does_not_affect_the_others() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let long = "word ".repeat(1000);
    let robot = item(v1::item::Input::Messages(turns(&[("user", "a"), ("robot", "b")])));
    let user = item(v1::item::Input::Messages(turns(&[("user", "a")])));
    let items = vec![robot, group("p", &["short", &long, "fine"]), ids(&[1, 768]), ids(&[]), user, text("")];

    let results = cluster.score(items).await.unwrap();
    let actual: Vec<_> = results.iter().map(|result| (result.status(), &*result.error)).collect();

    let robot =
        "items[0].messages[1].role: unknown role \"robot\", expected one of system, developer, user, assistant, tool";
    let tokens = results[2].tokens;
    let long = format!("items[1].responses[1]: at least {tokens} tokens exceed the limit of {MAX_LENGTH}");
    assert!(tokens > 1000);

    let expected = [
        (Status::Invalid, robot),
        (Status::Ok, ""),
        (Status::TooLong, &long),
        (Status::Ok, ""),
        (Status::Invalid, "items[2].token_ids[1]: token id 768 is outside the vocabulary of 768"),
        (Status::Invalid, "items[3].token_ids: the list is empty"),
        (Status::Invalid, "items[4]: the last turn must be the assistant's, but it is from user"),
        (Status::Invalid, "items[5]: text is empty"),
    ];
    assert_eq!(actual, expected);

    use v1::ProblemCode::{Empty, LastTurn, TokenId, TooLong, UnknownRole};
    let problems =
        results.iter().filter_map(|result| result.problem.as_ref()).map(|problem| (problem.code(), &*problem.path));
    let expected = [
        (UnknownRole, "messages[1].role"),
        (TooLong, "responses[1]"),
        (TokenId, "token_ids[1]"),
        (Empty, "token_ids"),
        (LastTurn, ""),
        (Empty, ""),
    ];
    assert_eq!(problems.collect::<Vec<_>>(), expected);
    assert_eq!(
        (results[1].score, results[3].score),
        (Some(score(&encoded("p", "short"))), Some(score(&encoded("p", "fine"))))
    );
    assert!(results.iter().filter(|result| result.status() != Status::Ok).all(|result| result.score.is_none()));
}

#[tokio::test]
async fn a_prompt_that_is_wrong_fails_all_its_responses() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let prompt = Some(v1::group::Prompt::Messages(v1::Messages::default()));
    let responses = vec!["a".to_owned(), "b".to_owned()];
    let group = item(v1::item::Input::Group(v1::Group { prompt, responses }));

    let results = cluster.score(vec![group]).await.unwrap();
    let actual: Vec<_> = results.iter().map(|result| (result.status(), &*result.error)).collect();
    let errors =
        ["items[0].responses[0]: the conversation is empty", "items[0].responses[1]: the conversation is empty"];
    assert_eq!(actual, errors.map(|errors| (Status::Invalid, errors)));
}

#[tokio::test]
async fn overlong_input_is_truncated_on_the_requested_side() {
    let (cluster, _fakes) = TestCluster::start(&["a"]).await;
    let input_ids: Vec<u32> = (10..30).collect();
    for (truncation, expected) in [(v1::Truncation::Left, &input_ids[15..]), (v1::Truncation::Right, &input_ids[..5])] {
        let options = v1::Options { max_length: 5, truncation: truncation.into(), ..Default::default() };

        let request = v1::ScoreRequest { items: vec![ids(&input_ids)], options: Some(options) };
        let response = cluster.client.clone().score(request).await.unwrap().into_inner();
        let result = &response.items[0].results[0];
        assert_eq!((result.status(), result.tokens, result.truncated_from), (Status::Truncated, 5, 20));
        assert_eq!(result.score, Some(score(expected)));
    }
}

#[tokio::test]
async fn tokenize_shows_what_the_model_would_read() {
    let (cluster, _fakes) = TestCluster::start(&[]).await;
    let items = vec![conversation(PROMPT, "8"), text("some text"), ids(&[5, 6]), ids(&[999]), group("p", &["a", "b"])];
    let request = v1::TokenizeRequest { items, options: None };

    let tokenized = cluster.client.clone().tokenize(request).await.unwrap().into_inner().items;
    let tokenized: Vec<_> = tokenized.into_iter().flat_map(|item| item.conversations).collect();

    let actual: Vec<_> = tokenized.iter().map(|conversation| (conversation.status(), conversation.bos())).collect();
    let ok = Status::Ok;
    let invalid = Status::Invalid;
    let first_four = [(ok, Bos::Added), (ok, Bos::Added), (ok, Bos::AsGiven), (invalid, Bos::Unspecified)];
    assert_eq!(actual[..4], first_four);
    assert_eq!(tokenized[0].ids, encoded(PROMPT, "8"));
    assert!(tokenized[0].text.contains(PROMPT), "{}", tokenized[0].text);
    assert_eq!((&*tokenized[1].text, &*tokenized[2].text, &tokenized[2].ids[..]), ("some text", "", &[5, 6][..]));
    assert_eq!(tokenized[3].error, "items[3].token_ids[0]: token id 999 is outside the vocabulary of 768");

    let problem = tokenized[3].problem.as_ref().unwrap();
    assert_eq!((problem.code(), &*problem.path), (v1::ProblemCode::TokenId, "token_ids[0]"));
    assert_eq!(problem.message, "token id 999 is outside the vocabulary of 768");
    assert_eq!((tokenized.len(), &tokenized[5].ids), (6, &encoded("p", "b")));
}

#[tokio::test]
async fn models_are_listed_with_what_serves_them() {
    let options = crate::ServiceOptions { models: vec![model("n"), model("m")], ..options() };
    let (cluster, _fakes) = TestCluster::with(options, &["a", "b"]).await;
    let models =
        cluster.client.clone().list_models(v1::ListModelsRequest::default()).await.unwrap().into_inner().models;

    let model = |name: &str, generation, fingerprint: &str, replicas_ready| v1::Model {
        judge: String::new(),
        compares_responses: false,
        columns: Vec::new(),
        name: name.to_owned(),
        generation,
        fingerprint: fingerprint.to_owned(),
        max_length: MAX_LENGTH as u32,
        max_accepted_length: MAX_LENGTH as u32,
        replicas_ready,
        output: if replicas_ready > 0 { v1::Output::Score } else { v1::Output::Unspecified }.into(),
        has_normalization: false,
        base: String::new(),
        has_steps: true,
        has_template_variables: true,
        reads_rubrics: Some(false),
        system_message: v1::SystemMessage::Refuse.into(),
        unread: v1::UnreadAction::Warn.into(),
        policy_format: "auto".to_owned(),
        guesses: v1::GuessAction::Warn.into(),
        rubric_lines: v1::RubricLines::Unspecified.into(),
        strict_special_tokens: false,
        reasoning: v1::Reasoning::Keep.into(),
        ..v1::Model::default()
    };
    assert!(!models[0].reward_digest.is_empty() && models[1].reward_digest.is_empty());
    let without_reward =
        |model| v1::Model { defaults: None, reward_digest: String::new(), reward_inputs: [].into(), ..model };
    let models = Vec::from_iter(models.into_iter().map(without_reward));
    assert_eq!(models, [model("m", 3, "fingerprint", 2), model("n", 0, "", 0)]);
}

#[tokio::test]
async fn a_client_that_goes_away_frees_its_place() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);

    let mut client = cluster.client.clone();
    let request = v1::ScoreRequest { items: vec![text("a b c"), text("d e f")], options: None };
    let call = tokio::spawn(async move { client.score(request).await });
    until(|| fakes[0].pieces() == 2).await;
    assert_eq!(cluster.unanswered().await, 2);

    call.abort();
    cluster.until_unanswered(0).await;
    until(|| fakes[0].state.withdrawn.load(std::sync::atomic::Ordering::SeqCst) == 2).await;
}

#[tokio::test]
async fn prompts_that_come_one_by_one_are_tokenized_once() {
    let (cluster, fakes) = TestCluster::start(&["a", "b"]).await;
    let prompt = PROMPT.repeat(5);

    for response in ["8", "eight", "nine"] {
        let results = cluster.score(vec![conversation(&prompt, response)]).await.unwrap();
        assert_eq!(results[0].score, Some(score(&encoded(&prompt, response))));
    }

    // and computed by the replica that has seen the prompt
    let pieces = [fakes[0].pieces(), fakes[1].pieces()];
    assert!(pieces == [3, 0] || pieces == [0, 3], "{pieces:?}");

    let state = &fakes[usize::from(pieces[0] == 0)].state;
    let prefixes: Vec<_> = state.pieces.lock().iter().map(|piece| piece.prefix.clone()).collect();
    assert!(prefixes[0].len() > 100 && prefixes.iter().all(|prefix| *prefix == prefixes[0]));
}

#[tokio::test(start_paused = true)]
async fn tenant_trace_and_deadline_travel_with_the_call() {
    let (cluster, fakes) = TestCluster::start(&["a"]).await;
    fakes[0].set_behavior(ReplicaBehavior::Hold);
    let trace = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
    let mut request = tonic::Request::new(v1::ScoreRequest { items: vec![ids(&[1, 2, 3])], options: None });
    request.metadata_mut().insert("traceparent", trace.parse().unwrap());
    request.metadata_mut().insert(TENANT_KEY, "lab".parse().unwrap());
    request.set_timeout(Duration::from_millis(1000));

    let response = cluster.client.clone().score(request).await.unwrap().into_inner();

    // the answer arrives before the client's timeout, with the scores that there are
    assert_eq!(response.items[0].results[0].status(), Status::DeadlineExceeded);

    let pieces = fakes[0].state.pieces.lock();
    assert_eq!((pieces.len(), &*pieces[0].traceparent), (1, trace));
    assert!((500_000..=950_000).contains(&pieces[0].timeout_micros), "{}", pieces[0].timeout_micros);
}

mod timed {
    use super::*;

    /// Checks that tokenizing stops soon after the client has gone, so that the only thread is free for others.
    #[tokio::test(flavor = "multi_thread")]
    async fn a_client_that_leaves_stops_its_tokenizing_within_50_ms() {
        let (cluster, _fakes) = TestCluster::start(&["a"]).await;
        let words = "many words that are as good as others, ";
        let tokenize = |items| {
            let mut client = cluster.client.clone();
            async move { client.tokenize(v1::TokenizeRequest { items, options: None }).await.unwrap() }
        };

        // too large to run within another job
        let next = || vec![text(&words.repeat(1000))];
        let mut alone = Vec::new();
        let mut after_abort = Vec::new();

        for _ in 0..9 {
            let start = Instant::now();
            tokenize(next()).await;
            alone.push(start.elapsed());

            let large = tokio::spawn(tokenize(vec![group("p", &vec![&*words.repeat(20); 8000])]));
            sleep(Duration::from_millis(100)).await;
            assert!(!large.is_finished(), "it is too small to be left");

            let start = Instant::now();
            large.abort();
            tokenize(next()).await;
            after_abort.push(start.elapsed());
        }

        alone.sort_unstable();
        after_abort.sort_unstable();
        println!("a text alone takes {:.1?}, after one that was left {:.1?}", alone[4], after_abort[4]);
        assert!(after_abort[4] < alone[4] + Duration::from_millis(50), "{after_abort:?}, alone {alone:?}");
    }
}
