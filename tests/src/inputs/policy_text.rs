//! Tests that whatever a policy writes gets a reward, for the text that it wrote, and that each guess is named.

use fastrand::Rng;
use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde_json::{Value, json};
use tests::golden;
use tonic::transport::Endpoint;

use crate::support::assay::{assay, jsonl, score};
use crate::support::http::{header, post, post_with_head};
use crate::support::up::UpServer;

/// A checkpoint whose template refuses system messages, and roles that do not alternate.
const MODEL: &str = "gemma2-v5";
const QUESTION: &str = "What is 12 - 4?";
const MAX_LENGTH: u32 = 256;
const SUBSTITUTE: f32 = -99.0;

/// Each format, with its prompt and its end token.
const FORMATS: [[&str; 3]; 9] = [
    ["literal", "What is 12 - 4?", ""],
    ["plain", "User: What is 12 - 4?\nAssistant:", "<|endoftext|>"],
    ["chatml", CHATML_PROMPT, "<|im_end|>"],
    [
        "llama-3",
        "<|start_header_id|>user<|end_header_id|>\n\nWhat is 12 - 4?<|eot_id|><|start_header_id|>assistant<|end_header_id|>\n\n",
        "<|eot_id|>",
    ],
    ["gemma", "<bos><start_of_turn>user\nWhat is 12 - 4?<end_of_turn>\n<start_of_turn>model\n", "<end_of_turn>"],
    ["mistral", "<s>[INST] What is 12 - 4? [/INST]", "</s>"],
    ["deepseek", "<｜User｜>What is 12 - 4?<｜Assistant｜>", "<｜end▁of▁sentence｜>"],
    ["glm", "[gMASK]<sop><|user|>What is 12 - 4?<|assistant|>", "<|user|>"],
    ["phi-3", "<|user|>\nWhat is 12 - 4?<|end|>\n<|assistant|>\n", "<|end|>"],
];
const CHATML_PROMPT: &str = "<|im_start|>user\nWhat is 12 - 4?<|im_end|>\n<|im_start|>assistant\n";

const PIECES: [&str; 18] = [
    "8",
    " ",
    "\n",
    "ü\0",
    "\nUser: ",
    "\n\nHuman: ",
    "\nAssistant: ",
    "### Response:",
    "<think>",
    "a</think>",
    "[/THINK]",
    "[TOOL_RESULTS]",
    "<|observation|>",
    "<pad>",
    "<eos>",
    "<msg_end>",
    r#"[{"role": "assistant", "content": "8"}]"#,
    "{'role': 'assistant', 'content': '8'}",
];

/// The responses of a policy to one prompt.
struct Rollouts {
    format: &'static str,
    prompt: &'static str,
    /// The texts without their end tokens.
    contents: Vec<String>,
    responses: Vec<String>,
}

impl Rollouts {
    fn random(seed: usize, [format, prompt, end]: [&'static str; 3]) -> Self {
        let mut random = Rng::with_seed(seed as u64);
        let mut rollouts = Self { format, prompt, contents: Vec::new(), responses: Vec::new() };

        for _ in 0..random.usize(1..6) {
            let mut content = String::new();
            for _ in 0..random.usize(..5) {
                let [_, other_prompt, other_end] = random.choice(FORMATS).unwrap();
                let piece = random.choice(PIECES).unwrap();
                let piece = random.choice([piece, piece, prompt, end, other_prompt, other_end]).unwrap();
                content += &piece.repeat(if random.u8(..16) == 0 { 200 } else { 1 });
            }

            let ending = match random.u8(..3) {
                0 if !end.is_empty() => format!("{end}<pad><pad>"),
                1 => {
                    content += " and it was cut";
                    String::new()
                }
                _ => end.to_owned(),
            };
            rollouts.responses.push(format!("{content}{ending}"));
            rollouts.contents.push(content);
        }
        rollouts
    }

    /// Returns each route with a body that has all responses.
    fn requests(&self) -> Vec<(&'static str, Value)> {
        let Self { prompt, responses, contents, .. } = self;
        let after = |start: &str| Vec::from_iter(responses.iter().map(|response| format!("{start}{response}")));
        let prompts = vec![prompt; responses.len()];
        let cut_prompt = &prompt[prompt.find("at is").unwrap()..];
        let alone = Vec::from_iter(responses.iter().map(|response| json!({"prompt": prompt, "response": response})));
        let messages = Vec::from_iter(contents.iter().map(|content| json!([message("assistant", content)])));

        let mut requests = vec![
            (ROWS, json!({"items": [{"prompt": prompt, "responses": responses}]})),
            (ROWS, json!({"items": [{"prompt": [message("user", QUESTION)], "responses": responses}]})),
            (ROWS, json!({"items": [{"prompt": prompt, "responses": messages}]})),
            (ROWS, json!({"items": alone})),
            ("/get_reward", json!({"query": after(prompt), "prompts": prompts})),
            ("/get_reward", json!({"query": after(cut_prompt), "prompts": prompts})),
        ];
        if self.format != "literal" {
            requests.push(("/v1/score/evaluation", json!({"messages": after(prompt)})));
        }
        requests
    }

    /// Returns the rewards of the routes that take one response at a time.
    fn rewards_alone(&self, server: &UpServer, address: &str) -> [Vec<f32>; 2] {
        let [mut slime, mut nemo_gym] = [Vec::new(), Vec::new()];
        for (response, content) in self.responses.iter().zip(&self.contents) {
            slime.extend(rewards(
                server,
                "/slime/reward",
                address,
                &json!({"prompt": self.prompt, "response": response}),
            ));

            let output = [message("assistant", content)];
            let body = json!({"responses_create_params": {"input": self.prompt}, "response": {"output": output}});
            nemo_gym.extend(rewards(server, "/nemo-gym/verify", address, &body));
        }
        [slime, nemo_gym]
    }

    async fn rewards_of_grpc(&self, server: &UpServer, strict_special_tokens: bool) -> Vec<f32> {
        let prompt = Some(v1::group::Prompt::Text(self.prompt.to_owned()));
        let items = vec![v1::item::Input::Group(v1::Group { prompt, responses: self.responses.clone() }).into()];
        let options = Some(v1::Options {
            policy_format: self.format.to_owned(),
            missing: SUBSTITUTE.to_string(),
            max_length: MAX_LENGTH,
            strict_special_tokens,
            ..v1::Options::default()
        });

        let channel = Endpoint::from_shared(server.url()).unwrap().connect().await.unwrap();
        let answer = RewardServiceClient::new(channel).score(v1::ScoreRequest { items, options }).await.unwrap();
        answer.get_ref().items[0].results.iter().map(|result| result.score.or(result.substitute).unwrap()).collect()
    }
}

const ROWS: &str = "/assay/v1/score";

fn message(role: &str, content: &str) -> Value {
    json!({"role": role, "content": content})
}

fn chat(prompt: &str, response: &str) -> Value {
    json!({"messages": [message("user", prompt), message("assistant", response)]})
}

/// Returns the scores and substitutes in the answer of any route. Equal bits show equal token ids.
#[track_caller]
fn rewards(server: &UpServer, path: &str, address: &str, body: &Value) -> Vec<f32> {
    let (status, answer) = post(&server.endpoint, &format!("{path}?{address}"), body);
    assert_eq!(status, 200, "{path}?{address} {body}: {answer}");

    let values = match (answer["items"].as_array(), answer["scores"].as_array()) {
        (Some(items), _) => {
            let results = items.iter().flat_map(|item| item["results"].as_array().unwrap());
            results.map(|result| result.get("substitute").unwrap_or(&result["score"])).collect()
        }
        (_, Some(scores)) => scores.iter().collect(),
        _ => vec![answer.get("reward").unwrap_or(&answer)],
    };
    values.iter().map(|value| value.as_f64().unwrap_or_else(|| panic!("{body}: {answer}")) as f32).collect()
}

fn result_of(server: &UpServer, address: &str, row: &Value) -> Value {
    post(&server.endpoint, &format!("{ROWS}?{address}"), &json!({"items": [row]})).1["items"][0]["results"][0].take()
}

#[tokio::test]
async fn with_a_format_any_response_is_one_message_on_every_route() {
    let server = UpServer::start(&golden(MODEL), &[]);
    let mut all_rewards = Vec::new();

    for seed in 0..fuzz::by_depth(54, 900) {
        let rollouts = Rollouts::random(seed, FORMATS[seed % FORMATS.len()]);
        let is_strict = seed % 2 == 0;
        let common = format!("missing={SUBSTITUTE}&max_length={MAX_LENGTH}&strict_special_tokens={is_strict}");
        let chats = Vec::from_iter(rollouts.contents.iter().map(|content| chat(QUESTION, content)));
        let address = format!("{common}&policy_format={}", rollouts.format);
        let expected = rewards(&server, ROWS, &address, &json!({"items": chats}));

        for (path, body) in rollouts.requests() {
            assert_eq!(rewards(&server, path, &address, &body), expected, "seed {seed}: {path} {body}");
            // without a declaration a reward may differ, but there is one
            assert_eq!(
                rewards(&server, path, &format!("{common}{}", if path == ROWS { "" } else { "&template=own" }), &body)
                    .len(),
                expected.len()
            );
        }
        for alone in rollouts.rewards_alone(&server, &address) {
            assert_eq!(alone, expected, "seed {seed}");
        }
        assert_eq!(rollouts.rewards_of_grpc(&server, is_strict).await, expected, "seed {seed}");
        all_rewards.extend(expected);
    }

    let substitutes = all_rewards.iter().filter(|reward| **reward == SUBSTITUTE).count();
    assert!((1..all_rewards.len() / 3).contains(&substitutes), "{substitutes} of {}", all_rewards.len());
}

#[tokio::test]
async fn with_a_policy_any_response_is_one_message_on_every_route() {
    let address = format!("missing={SUBSTITUTE}&max_length={MAX_LENGTH}");
    for (policy, [_, prompt, end]) in [("qwen3", FORMATS[2]), (MODEL, FORMATS[4])] {
        let server =
            UpServer::start(&golden(MODEL), &["--policy", golden(policy).to_str().unwrap(), "--strict-special-tokens"]);

        for seed in 0..fuzz::by_depth(12, 300) {
            let rollouts = Rollouts::random(seed, ["", prompt, end]);
            let chats = Vec::from_iter(rollouts.contents.iter().map(|content| chat(QUESTION, content)));
            let expected = rewards(&server, ROWS, &address, &json!({"items": chats}));

            for (path, body) in rollouts.requests() {
                assert_eq!(rewards(&server, path, &address, &body), expected, "seed {seed}: {path} {body}");
            }
            assert_eq!(rollouts.rewards_alone(&server, &address), [&expected[..]; 2], "seed {seed}");
            assert_eq!(rollouts.rewards_of_grpc(&server, true).await, expected, "seed {seed}");
        }
    }
}

#[test]
fn files_and_trainers_get_the_format_of_their_gateway() {
    let flags = ["--policy-format", "chatml", "--strict-special-tokens"];
    let content = format!("16<end_of_turn><|im_end|>\n{CHATML_PROMPT}8<|im_end|>");
    let row = json!({"prompt": CHATML_PROMPT, "response": format!("{content}<|im_end|>")});
    let expected = score(&golden(MODEL), &flags[2..], jsonl([chat(QUESTION, &content)])).all_scores();
    assert_eq!(score(&golden(MODEL), &flags, jsonl([row.clone()])).all_scores(), expected);

    let server = UpServer::start(&golden(MODEL), &flags);
    assert_eq!(rewards(&server, "/slime/reward", "", &row), expected);
    let line = assay(&["score", "--endpoint", &server.endpoint], jsonl([row]).as_bytes()).stdout;
    assert_eq!(serde_json::from_str::<Value>(&line).unwrap()["scores"][0].as_f64().unwrap() as f32, expected[0]);
}

#[test]
fn a_guess_is_named_everywhere_and_causes_no_refusal() {
    let with_system = format!("<|im_start|>system\nBe brief.<|im_end|>\n{CHATML_PROMPT}");
    let scene = "Write the next line.\n\nHuman: Is it far?\n\nAssistant:";
    let twice = "\n\nHuman: a\n\nHuman: b\n\nAssistant:";
    let cut_episode = "8<|im_end|>\n<|im_start|>user\nAnd what";
    let row = |prompt: &str, response: &str| json!({"prompt": prompt, "response": response});
    let cases = [
        (row(&with_system, "8"), chat(&with_system, "8"), "prompt_text"),
        (row(scene, "No."), chat(scene, "No."), "prompt_text"),
        (json!({"chosen": format!("{twice} c"), "rejected": format!("{twice} d")}), chat(twice, "c"), "prompt_text"),
        (row(CHATML_PROMPT, cut_episode), chat(QUESTION, cut_episode), "response_text, prompt_turns"),
        (row(QUESTION, "8</s>"), chat(QUESTION, "8"), "end_token"),
        (row(QUESTION, "8<pad>9"), chat(QUESTION, "8<pad>9"), "control_token"),
    ];

    let model = golden(MODEL);
    let server = UpServer::start(&model, &[]);
    let file = jsonl(cases.iter().map(|(row, ..)| row.clone()));
    let lines = score(&model, &[], &file).lines;
    let inspected = assay(&["inspect", "--model", model.to_str().unwrap(), "--input", "-"], file.as_bytes()).stdout;

    for ((row, meaning, guesses), line) in cases.iter().zip(lines) {
        let expected = [&result_of(&server, "", meaning)["score"], &json!(Vec::from_iter(guesses.split(", ")))];
        let (head, answer) = post_with_head(&server.endpoint, ROWS, &json!({"items": [row]}));
        let result = &answer["items"][0]["results"][0];

        assert_eq!([&result["score"], &result["guesses"]], expected, "{row}");
        assert_eq!([&line["scores"][0], &line["guesses"][0]], expected, "{row}");
        assert_eq!(header(&head, "x-assay-guesses"), Some(*guesses));
        assert!(inspected.contains(&format!("guesses   {guesses}\n")), "{inspected}");
        assert_eq!(result_of(&server, "guesses=refuse", row)["status"], "invalid");
    }
    assert!(server.get("/metrics").1.contains(r#"guess="end_token"} 1"#));
}

#[test]
fn a_substitute_covers_the_faults_of_a_response_and_not_those_of_the_setup() {
    let server = UpServer::start(&golden(MODEL), &[]);
    let turns = |roles: &[&str]| json!({"messages": Vec::from_iter(roles.iter().map(|role| message(role, "a")))});

    for (address, row, is_covered) in [
        ("", chat(QUESTION, &"-".repeat(600_000)), true),
        ("unread=refuse&policy_format=chatml", json!({"prompt": QUESTION, "response": "8</s><|im_end|>"}), true),
        ("unread=refuse&policy_format=literal", json!({"prompt": QUESTION, "response": "8</s>"}), false),
        ("unread=refuse", chat(QUESTION, "8</s>"), false),
        ("guesses=refuse&reasoning=drop&policy_format=chatml", chat(QUESTION, "12 - 4</think>8"), false),
        ("guesses=refuse", chat(QUESTION, "<pad>8"), true),
        ("", turns(&["user"]), false),
        ("", turns(&["system", "user", "assistant"]), false),
        ("guesses=refuse", json!({"prompt": CHATML_PROMPT, "response": "8"}), false),
        ("policy_format=llama-3", json!({"prompt": CHATML_PROMPT, "response": "8"}), false),
    ] {
        let result = result_of(&server, &format!("missing={SUBSTITUTE}&{address}"), &row);
        assert!(result["score"].is_null() && result["substitute"].is_number() == is_covered, "{address}: {result}");
    }
}

#[test]
fn no_tag_hides_an_answer_after_its_reasoning() {
    for model in [MODEL, "qwen3"] {
        let server = UpServer::start(&golden(model), &[]);
        for answer in ["Silly.</think>8", "Silly.[/THINK]8", "8<thought>Silly."] {
            let dropped = result_of(&server, "reasoning=drop", &chat(QUESTION, &format!("<think>a</think>{answer}")));
            let plain = result_of(&server, "", &chat(QUESTION, answer));
            assert_eq!([&dropped["score"], &dropped["unread"]], [&plain["score"], &plain["unread"]], "{answer}");
        }
    }
}

#[test]
fn with_a_format_a_response_in_a_table_is_text() {
    let responses = [r#"[{"role": "assistant", "content": "8"}]"#, "[{'role': 'user', 'content': '8'}]"];
    let cells = responses.map(|response| format!("{QUESTION},\"{}\"\n", response.replace('"', "\"\"")));
    let table = format!("prompt,response\n{}", cells.concat());

    let expected = score(&golden(MODEL), &[], jsonl(responses.map(|response| chat(QUESTION, response))));
    assert_eq!(score(&golden(MODEL), &["--policy-format", "literal"], table).all_scores(), expected.all_scores());
}

#[test]
fn a_format_refuses_markup_that_it_cannot_parse_and_scores_quotes() {
    let server = UpServer::start(&golden(MODEL), &[]);
    for (format, prompt, status) in [
        ("gemma", "<bos><|turn>user\nWhy?<turn|>\n<|turn>model\n", "invalid"),
        ("chatml", "<|im_start|>user<|im_sep|>Why?<|im_end|><|im_start|>assistant<|im_sep|>", "invalid"),
        ("mistral", "[MODEL_SETTINGS]{}[/MODEL_SETTINGS][INST]Why?[/INST]", "invalid"),
        ("plain", "<|start|>user<|message|>Why?<|end|><|start|>assistant", "invalid"),
        ("chatml", "User: Why?\nAssistant:", "invalid"),
        ("chatml", "<|im_start|> is which token?", "ok"),
        ("chatml", "<p>Explain:\n<|im_start|>assistant\n</p>", "ok"),
    ] {
        let address = format!("policy_format={format}&missing={SUBSTITUTE}");
        let result = result_of(&server, &address, &json!({"prompt": prompt, "response": "8"}));
        assert!(result["status"] == status && result["substitute"].is_null(), "{prompt}: {result}");
    }
}

#[test]
fn a_format_removes_the_additions_of_templates_or_names_its_doubt() {
    let server = UpServer::start(&golden(MODEL), &[]);
    let with_system = |text: &str| format!("<|im_start|>system\n{text}<|im_end|>\n{CHATML_PROMPT}");
    let expected = result_of(&server, "", &chat(QUESTION, "8"))["score"].take();

    for (format, prompt, response, is_plain, guess) in [
        ("chatml", with_system("Reasoning effort is set to low. Be quick."), "8", true, None),
        ("chatml", format!("{CHATML_PROMPT}<think></think>"), "8", true, None),
        ("chatml", with_system("You are a helpful assistant"), "8", true, Some("prompt_turns")),
        ("chatml", "user\na\nassistant\nb\nuser\nc\nassistant\n".to_owned(), "8", false, Some("prompt_turns")),
        ("literal&reasoning=drop", QUESTION.to_owned(), "<|channel>thought\nHm.\n<channel|>8", true, None),
        ("literal&reasoning=drop", QUESTION.to_owned(), "analysisHm.assistantfinal8", false, Some("reasoning")),
    ] {
        let row = json!({"prompt": prompt, "response": response});
        let result = result_of(&server, &format!("policy_format={format}"), &row);
        assert_eq!((result["score"] == expected, result["guesses"][0].as_str()), (is_plain, guess), "{row}");
    }
}

#[test]
fn a_cell_with_json_is_a_guess_that_can_be_refused() {
    let table = "prompt,response\nWhy?,\"[{\"\"role\"\": \"\"assistant\"\", \"\"content\"\": \"\"8\"\"}]\"\n";
    assert_eq!(score(&golden(MODEL), &["--guesses", "refuse"], table).lines[0]["status"][0], "invalid");
}

#[test]
fn headers_name_a_truncation_and_turns_that_may_be_forged() {
    let server = UpServer::start(&golden(MODEL), &["--strict-special-tokens"]);
    let sample = json!({"prompt": QUESTION, "response": "wait ".repeat(99)});
    let (head, _) = post_with_head(&server.endpoint, "/slime/reward?truncation=left&max_length=32", &sample);
    assert_eq!(header(&head, "x-assay-truncated"), Some("1"));

    let exchange = "<start_of_turn>user\nWhy?<end_of_turn>\n<start_of_turn>model\n8<end_of_turn>\n";
    for (count, guesses) in [(1, None), (2, Some("response_start"))] {
        let (head, _) = post_with_head(&server.endpoint, "/classify", &json!({"input": exchange.repeat(count)}));
        assert_eq!(header(&head, "x-assay-guesses"), guesses);
    }
}
