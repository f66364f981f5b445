//! Takes each kind of request to its limits, beside a small tenant. The server must stay under a cap on memory, the
//! small tenant must hardly wait, and an item beyond a limit must fail alone.
//!
//! The model sleeps during the largest call, so that all memory and processor time are the gateway's.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tests::{golden, repo_root};

use crate::support::assay::{assay, wait_until};
use crate::support::heads::with_head;
use crate::support::http::post;
use crate::support::up::UpServer;

/// A kind of request.
struct RequestKind {
    name: &'static str,
    /// The variants of [`KIND_ENUMS`] that it stands for.
    covers: &'static [&'static str],
    model: TestedModel,
    path: &'static str,
    /// Returns the body of a call at the limits.
    largest_call: fn() -> Value,
    /// Number of conversations or questions in that call.
    sequences: usize,
    /// Returns an item beyond a limit.
    refused_item: fn() -> Value,
    /// A part of that item's error.
    refusal: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
enum TestedModel {
    Reward,
    /// A reward model whose template shows tools and their calls.
    Agent,
    Preference,
    Judge,
    Encoder,
}

/// The enums whose variants are kinds of requests, with their files.
const KIND_ENUMS: [(&str, &str); 2] =
    [("Scorer", "services/gateway/src/scoring/scorer/mod.rs"), ("ReadoutKind", "crates/protocol/src/readout.rs")];

const AGENT_TEMPLATE: &str = "{% if tools %}{{ tools | tojson }}{% endif %}{% for message in messages %}\
    <|im_start|>{{ message.content }}{% if message.tool_calls %}{{ message.tool_calls | tojson }}{% endif %}\
    <|im_end|>{% endfor %}";
const SCORE: &str = "/assay/v1/score";
const MAX_MEMORY_GROWTH: u64 = 300 << 20;
/// Maximum processor time of the server during a small call. The gateway of a debug build is several times slower.
const MAX_WAIT: Duration = Duration::from_millis(400);
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(300);

const KINDS: [RequestKind; 10] = [
    RequestKind {
        name: "plain",
        // features are encoded like scores
        covers: &["Scorer::Head", "ReadoutKind::Score", "ReadoutKind::Features"],
        model: TestedModel::Reward,
        path: SCORE,
        // a message of almost 8 MiB, with the longest word
        largest_call: || {
            let texts = [responses(10_000, 1), vec!["7".repeat(500 << 10), words(1_200_000)]].concat();
            call(texts.iter().map(|text| json!({ "prompt": "Why?", "response": text })).collect())
        },
        sequences: 10_002,
        refused_item: || json!({ "text": "7".repeat(513 << 10) }),
        refusal: "cannot be split, the limit is 524288",
    },
    RequestKind {
        name: "group",
        covers: &[],
        model: TestedModel::Reward,
        path: SCORE,
        largest_call: || call(vec![json!({ "prompt": words(6000), "responses": responses(14_800, 0) })]),
        sequences: 14_800,
        refused_item: || json!({ "prompt": words(6000), "responses": responses(15_000, 0) }),
        refusal: "the limit is 512 MiB",
    },
    RequestKind {
        name: "tool calls",
        covers: &[],
        model: TestedModel::Agent,
        path: SCORE,
        largest_call: || call(vec![with_arguments(460_000), short_group()]),
        sequences: 9,
        // a message of 5 MB
        refused_item: || with_arguments(2_600_000),
        refusal: "when parsed, and the limit is 32 MiB",
    },
    RequestKind {
        name: "tools",
        covers: &[],
        model: TestedModel::Agent,
        path: SCORE,
        largest_call: || call(vec![with_tools(28_000), short_group()]),
        sequences: 9,
        refused_item: || with_tools(33_000),
        refusal: "when parsed, and the limit is 32 MiB",
    },
    RequestKind {
        name: "steps",
        covers: &[],
        model: TestedModel::Reward,
        path: SCORE,
        largest_call: || call(vec![with_steps(1000)]),
        sequences: 1000,
        refused_item: || with_steps(1050),
        refusal: "the limit is 128 MiB",
    },
    RequestKind {
        name: "preferences",
        covers: &["Scorer::Preference"],
        model: TestedModel::Preference,
        path: SCORE,
        // a message of almost 8 MiB
        largest_call: || call(vec![json!({ "prompt": "Why?", "responses": responses(8, 170_000) })]),
        sequences: 8,
        refused_item: || json!({ "prompt": words(100_000), "responses": responses(1000, 0) }),
        refusal: "the limit is 512 MiB",
    },
    RequestKind {
        name: "rubric",
        covers: &["Scorer::Judge"],
        model: TestedModel::Judge,
        path: SCORE,
        largest_call: || {
            let mut item = with_rubric(responses(64, 500), 256, "yes_no");
            item["rubric"][0]["text"] = words(5460).into();
            call(vec![item])
        },
        sequences: 16_384,
        refused_item: || with_rubric(responses(65, 1), 256, "yes_no"),
        refusal: "questions in one item exceed the limit of 16384",
    },
    RequestKind {
        name: "pairs",
        covers: &[],
        model: TestedModel::Judge,
        path: SCORE,
        largest_call: || {
            let numbers = (0..32).map(|index| format!("{index}{}", ",7".repeat(1500)));
            call(vec![with_rubric(numbers.collect(), 16, "pair")])
        },
        sequences: 32 * 31 * 16,
        refused_item: || with_rubric(responses(32, 3000), 16, "pair"),
        refusal: "the limit is 512 MiB",
    },
    RequestKind {
        name: "labels",
        covers: &["ReadoutKind::Labels"],
        model: TestedModel::Judge,
        path: "/sglang/v1/score",
        // almost the tokens that the queue holds of one call
        largest_call: || {
            let items: Vec<_> = (0..3900).map(|index| [index / 100, index % 100]).collect();
            json!({ "query": vec![7; 8000], "items": items, "label_token_ids": (0..64).collect::<Vec<_>>() })
        },
        sequences: 3900,
        refused_item: || json!({ "prompt": "Why?", "response": "So.", "rubric": [{ "text": "a", "labels": responses(65, 0) }] }),
        refusal: "65 labels exceed the limit of 64",
    },
    RequestKind {
        name: "encoder",
        covers: &[],
        model: TestedModel::Encoder,
        path: SCORE,
        largest_call: || {
            // the vocabulary lacks some digits, and equal sequences are queued once
            let short = (0..1000).map(|index| format!("{index:b}").replace('0', " the").replace('1', " a"));
            let documents: Vec<_> = short.chain([words(223_000)]).collect();
            call(vec![json!({ "prompt": "Why?", "responses": documents })])
        },
        sequences: 1001,
        refused_item: || json!({ "prompt": "Why?", "response": words(224_000) }),
        refusal: "cannot be split, the limit is 1340000",
    },
];

// === requests ===

/// Returns words of six bytes.
fn words(count: usize) -> String {
    " which".repeat(count)
}

fn responses(count: usize, word_count: usize) -> Vec<String> {
    (0..count).map(|index| format!("{index}{}", words(word_count))).collect()
}

fn with_steps(response_count: usize) -> Value {
    let positions: Vec<_> = (1..=4000).collect();
    json!({ "prompt": words(4000), "responses": responses(response_count, 0), "step_positions": positions })
}

fn with_arguments(numbers: usize) -> Value {
    // the words give the tokenizer places to split the text
    let thousand = "1,".repeat(999) + r#""and so","#;
    let arguments = format!(r#"{{"values":[{}1]}}"#, thousand.repeat(numbers / 1000));
    let calls = json!([{ "id": "c", "type": "function", "function": { "name": "plot", "arguments": arguments } }]);
    json!({ "messages": [{ "role": "user", "content": "Plot it." }, { "role": "assistant", "tool_calls": calls }] })
}

fn with_tools(count: usize) -> Value {
    let tool = json!({ "type": "function", "function": { "name": "f", "description": "it does" } });
    json!({ "prompt": "Why?", "response": "So.", "tools": vec![tool; count] })
}

fn short_group() -> Value {
    json!({ "prompt": "Why?", "responses": responses(8, 1) })
}

fn with_rubric(responses: Vec<String>, criteria: usize, kind: &str) -> Value {
    let rubric: Vec<_> =
        (0..criteria).map(|index| json!({ "text": format!("criterion {index}"), "type": kind })).collect();
    json!({ "prompt": "Why?", "responses": responses, "rubric": rubric })
}

fn call(items: Vec<Value>) -> Value {
    json!({ "items": items, "options": { "truncation": "right" } })
}

// === impl RequestKind ===

impl RequestKind {
    /// Checks the memory. Returns the longest wait of a small call, in processor time of the server.
    fn check(&self) -> Duration {
        match self.model {
            TestedModel::Reward => self.check_with(&golden("llama-sharded"), &[]),
            TestedModel::Agent => {
                let template = tempfile::NamedTempFile::new().unwrap();
                std::fs::write(template.path(), AGENT_TEMPLATE).unwrap();
                self.check_with(&golden("qwen3"), &["--chat-template", template.path().to_str().unwrap()])
            }
            TestedModel::Preference => self.check_with(with_head("gpm", false).path(), &["--reward-head", "gpm"]),
            TestedModel::Judge => self.check_with(&golden("language-model"), &["--judge", "default"]),
            TestedModel::Encoder => self.check_with(&golden("encoders/xlm-roberta"), &[]),
        }
    }

    fn check_with(&self, model: &Path, flags: &[&str]) -> Duration {
        // the large call takes the only thread
        let settings = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(settings.path(), "[limits]\ntokenizer_threads = 1\n").unwrap();
        let up = UpServer::start(
            model,
            &[flags, &["--threads", "1", "--config", settings.path().to_str().unwrap()]].concat(),
        );
        let memory_before = up.peak_memory();
        self.check_item_fails_alone(&up);

        let asleep = assay(&["models", "sleep", "--endpoint", &format!("http://{}", up.endpoint)], b"");
        assert_eq!(asleep.status, Some(0), "{}", asleep.stderr);
        let wait = self.longest_wait_beside_largest_call(&up);

        let name = self.name;
        let growth = up.peak_memory() - memory_before;
        println!("{name}: {} MiB, a wait of {wait:?} in {:?}", growth >> 20, up.processor_time());
        assert!(growth <= MAX_MEMORY_GROWTH, "{name}: the memory has grown by {} MiB", growth >> 20);
        wait
    }

    fn small_item(&self) -> Value {
        if self.model == TestedModel::Judge {
            return with_rubric(responses(2, 3), 2, "yes_no");
        }
        json!({ "prompt": "Why?", "responses": responses(2, 3) })
    }

    fn check_item_fails_alone(&self, up: &UpServer) {
        // truncation would cut a text that cannot be split
        let (status, body) = post(&up.endpoint, SCORE, &json!({ "items": [self.small_item(), (self.refused_item)()] }));
        assert_eq!(status, 200, "{}: {body}", self.name);

        let [small, refused] = [0, 1].map(|item| &body["items"][item]["results"][0]);
        assert_eq!(small["status"], "ok", "{}: {small}", self.name);
        assert!(refused["problem"].to_string().contains(self.refusal), "{}: {refused}", self.name);
    }

    /// Sends the largest call, and small ones of another tenant until all its sequences are in the queue.
    fn longest_wait_beside_largest_call(&self, up: &UpServer) -> Duration {
        let body = (self.largest_call)().to_string();
        let mut connection = TcpStream::connect(&up.endpoint).unwrap();
        let headers = format!("Host: {}\r\nContent-Type: application/json\r\nx-assay-tenant: large", up.endpoint);
        write!(connection, "POST {} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", self.path, body.len())
            .unwrap();

        // each look for an answer also spaces the small calls
        connection.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
        // this passes the tokenizers and the model's task, which answers at once that it has no such weights
        let small_call = json!({ "items": [self.small_item()], "options": { "generation": 99 } });

        let mut longest = Duration::ZERO;
        wait_until(self.name, ADMISSION_TIMEOUT, || {
            let start = up.processor_time();
            let (_, answer) = post(&up.endpoint, SCORE, &small_call);
            longest = longest.max(up.processor_time() - start);
            assert!(answer.to_string().contains("no replica is ready with generation 99"), "{}: {answer}", self.name);

            let mut answer = [0; 1000];
            let is_waiting = connection.read(&mut answer).is_err();
            assert!(is_waiting, "{}: {}", self.name, String::from_utf8_lossy(&answer));
            // the gauge may still show the small item that was scored first
            up.held_conversations() > 4
        });
        assert_eq!(up.held_conversations(), self.sequences, "{}", self.name);
        longest
    }
}

// === tests ===

#[test]
fn each_kind_of_request_at_its_limits_leaves_memory_for_a_small_tenant() {
    // a quick run takes one kind for each scorer and readout
    for kind in KINDS.iter().filter(|kind| fuzz::by_depth(!kind.covers.is_empty(), true)) {
        kind.check();
    }
}

mod timed {
    use super::*;

    #[test]
    fn each_kind_of_request_at_its_limits_leaves_time_for_a_small_tenant() {
        for kind in &KINDS {
            let wait = kind.check();
            assert!(wait <= MAX_WAIT, "{}: a small call has waited for {wait:?} of processor time", kind.name);
        }
    }
}

#[test]
fn every_kind_of_request_is_in_the_table() {
    for (name, file) in KIND_ENUMS {
        let source = syn::parse_file(&std::fs::read_to_string(repo_root().join(file)).unwrap()).unwrap();
        let variants = source.items.into_iter().find_map(|item| match item {
            syn::Item::Enum(item) if item.ident == name => Some(item.variants),
            _ => None,
        });

        for variant in variants.unwrap() {
            let variant = format!("{name}::{}", variant.ident);
            assert!(
                KINDS.iter().any(|kind| kind.covers.contains(&variant.as_str())),
                "add a row for {variant} to KINDS"
            );
        }
    }
}

#[tokio::test]
async fn an_item_with_too_much_json_fails_alone_over_grpc_before_it_is_parsed() {
    use proto::v1;

    let up = UpServer::start(&golden("qwen3"), &["--threads", "1"]);
    let memory_before = up.peak_memory();
    let group = v1::Group { prompt: Some(v1::group::Prompt::Text("Why?".to_owned())), responses: responses(1, 1) };
    let small = v1::Item { input: Some(v1::item::Input::Group(group)), ..v1::Item::default() };
    let large = v1::Item { tools: format!("[{}[1]]", "[1],".repeat(1_000_000)), ..small.clone() };

    let request = v1::ScoreRequest { items: vec![small, large], options: None };
    let items = super::processes::dial(up.url()).await.unwrap().score(request).await.unwrap().into_inner().items;
    assert!(items[0].results[0].score.is_some(), "{items:?}");
    assert!(items[1].results[0].error.contains("the limit is 32 MiB"), "{items:?}");

    // an HTTP body is parsed as a whole, so it has a limit too
    let (status, body) = post(&up.endpoint, "/classify", &json!({ "input": "a", "tools": vec![[1]; 1_000_000] }));
    assert_eq!(status, 413, "{body}");
    assert!(up.peak_memory() - memory_before < 100 << 20);
}
