//! Tests which rollouts get the fallback reward, and what `assay score`, `select` and the samples make of them.
//! `clients/python/tests/episodes.py` compares the forms of generated episodes.

use std::fs;

use serde_json::{Value, json};
use tests::golden;

use crate::support::folder::ModelFolder;
use crate::support::http::{header, post, post_with_head};
use crate::support::up::get;
use crate::support::workdir::Workdir;

const PROMPT: &str = "<|im_start|>user\nWhy?<|im_end|>\n<|im_start|>assistant\n";
const SCORE: &str = "score --reward r.toml --input rows.jsonl --output scored.jsonl --with-input";
const LENGTH: &str = "[parts.long]\nlength = { free = 0, limit = 1024 }\n[parts.model]";

/// Returns a folder whose reward has these lines, and Qwen3 as its policy and its model.
fn workdir(lines: &str, rows: impl IntoIterator<Item = Value>) -> Workdir {
    let work = Workdir::with_rows(rows);
    work.write("r.toml", &format!("policy = '{0},turns'\n{lines}\nmodel = '{0}'", golden("qwen3").display()));
    work
}

/// Returns messages of the user and the assistant in turn.
fn dialogue(texts: &[&str]) -> Value {
    let roles = ["user", "assistant"].into_iter().cycle();
    json!({"messages": Vec::from_iter(roles.zip(texts).map(|(role, text)| json!({"role": role, "content": text})))})
}

#[test]
fn refusing_unread_parts_tells_stray_tags_from_text_that_the_template_hides() {
    let answer = |text: &str| dialogue(&["Why?", text]);
    let cases = [
        (dialogue(&["Why?", "8", "Thanks."]), "closing_turns"),
        (dialogue(&["Guess.", "<think>Hm.</think>5", "No.", "<think>Oh.</think>8"]), "earlier_reasoning"),
        (answer("<think>They want <think> tags.</think>8"), "reasoning"),
        (answer("<think>Hm, so"), "fallback no_answer"),
        (answer("<think>Hm.</think>Search.<think>Oh.</think>8"), "fallback hidden_text"),
        (
            json!({"prompt": format!("{PROMPT}I will.\n<think>"), "response": "Hm.</think>8<|im_end|>"}),
            "fallback hidden_text",
        ),
        (answer("<think>Hm.</think>Silly.</think>8"), "fallback stray_tags"),
        (answer("<think>Hm.</think>"), "fallback no_answer"),
    ];
    let work = workdir("unread = 'refuse'\nmissing = -50", cases.iter().map(|(row, _)| row.clone()));
    let printed = work.check(SCORE, 1, "r.toml:2: unread: the reward model's template hides text");
    assert!(printed.contains("(hidden_text), first at rows.jsonl:5; well-formed responses fail"), "{printed}");

    for (line, (_, expected)) in work.rows("scored.jsonl").iter().zip(cases) {
        let found = match (line["substitute_reasons"][0].as_str(), line["unread"][0][0].as_str()) {
            (Some(reason), _) => format!("fallback {reason}"),
            (None, name) => name.unwrap_or("error").to_owned(),
        };
        assert_eq!(found, expected, "{line}");
    }
}

#[test]
fn the_summary_counts_each_finding_with_its_first_line() {
    let long = "wait ".repeat(200);
    let rows = [
        dialogue(&["Why?", "8"]),
        dialogue(&["Why?", "<think>Hm, so"]),
        dialogue(&[&long, "8"]),
        dialogue(&["Why?", &long]),
        dialogue(&["Why?", "8", "Thanks."]),
        dialogue(&[PROMPT, "analysisHm.assistantfinal8"]),
    ];
    let work = workdir("reasoning = 'drop'\ntruncation = 'left'\nmax_length = 128\nmissing = 99", rows);
    let printed = work.check(SCORE, 0, "");
    for expected in [
        "1 of 6 conversations got the fallback reward (no_answer), first at rows.jsonl:2",
        "5 of 6 conversations scored below the fallback reward, first at rows.jsonl:1",
        "2 of 6 conversations were truncated, first at rows.jsonl:3",
        "1 of 6 conversations lost their question to truncation (truncated_question), first at rows.jsonl:4",
        "1 of 6 conversations have an unread part (closing_turns), first at rows.jsonl:5",
        "1 of 6 conversations were read by a guess (prompt_markup), first at rows.jsonl:6",
    ] {
        assert!(printed.contains(expected), "{expected}\n{printed}");
    }
}

#[test]
fn select_never_takes_a_response_without_an_answer() {
    let row =
        json!({"prompt": PROMPT, "responses": ["<think>Hm, so", "<|im_end|>", "16<|im_end|>"], "rank": [2, 1, 0]});
    let work = workdir("reasoning = 'drop'", [row]);
    work.check(SCORE, 0, "end without an answer");
    work.check("select best scored.jsonl --rank-by rank --output best.jsonl", 0, "2 without an answer");
    assert_eq!(work.rows("best.jsonl")[0]["completion"][0]["content"], "16");
}

#[test]
fn files_and_samples_keep_the_place_at_which_a_prompt_ends() {
    let few_shot = format!("{PROMPT}Example.<|im_end|>\n{PROMPT}");
    let rows = [
        json!({"prompt": few_shot, "response": format!("ab<|im_end|>\n{PROMPT}cd<|im_end|>\n{PROMPT}")}),
        json!({"prompt": format!("{PROMPT}I will.\n<think>"), "response": "ab</think>cd<|im_end|>"}),
        dialogue(&["Guess.", "ab", "No.", "cd"]),
    ];
    let work = workdir(&format!("reasoning = 'drop'\n{LENGTH}"), rows);
    let server = work.serve("--reward r.toml --keep-samples");
    let score = |input: &str| {
        work.run(&format!("score --endpoint {} --input {input} --output scored.jsonl", server.url()));
        work.rows("scored.jsonl")
    };

    let lines = score("rows.jsonl");
    assert!(lines.iter().all(|line| line["part_scores"][0]["long"] == -4.0 / 1024.0), "{lines:?}");
    assert_eq!(
        Value::from_iter(lines.iter().map(|line| line["guesses"].clone())),
        json!([[["split_length"]], null, [["response_start"]]])
    );

    let (_, body) = get(&server.endpoint, "/api/samples", &server.endpoint);
    work.write("samples.jsonl", &Vec::from_iter(body.lines().filter(|line| line.starts_with('{'))).join("\n"));
    let [samples, again] = [work.rows("samples.jsonl"), score("samples.jsonl")];
    assert!(samples.len() == 3 && samples.iter().zip(&again).all(|(sample, line)| sample["scores"] == line["scores"]));
}

#[test]
fn the_markup_of_a_policy_leaves_its_messages_or_is_named() {
    let work = Workdir::with_rows([]);
    let server = work.serve(&format!("model --policy {}", golden("qwen3_5").display()));
    let classify = |content: &str| {
        let (head, mut answer) = post_with_head(&server.endpoint, "/classify", &dialogue(&["Why?", content]));
        (answer["data"].take(), header(&head, "x-assay-guesses").map(str::to_owned))
    };

    let (plain, guess) = classify("8");
    assert_eq!(guess.as_deref(), Some("open_reasoning"));
    assert_eq!(classify("<think>\n\n</think>\n\n8"), (plain, None));
    assert_eq!(classify("Hm.</think>8"), classify("<think>\nHm.</think>8"));
    assert_eq!(classify("I will.\n<think>Hm.</think>8").1.as_deref(), Some("response_markup"));
}

#[test]
fn a_template_without_parallel_calls_has_a_reason_of_its_own() {
    let work = Workdir::with_rows([]);
    let template = "{% for m in messages %}{{ m.content }}{% for call in m.tool_calls or [] %}\
        {{ raise_exception('no') if not loop.first or call.function.arguments is string }}{% endfor %}{% endfor %}";
    work.write("calls.jinja", template);
    let server = work.serve("model --chat-template calls.jinja");

    let call = |arguments: &str| json!({"function": {"name": "add", "arguments": arguments}});
    for (calls, reason) in [(vec![call("{}"); 2], "unsupported_calls"), (vec![call("{oops")], "broken_turn")] {
        let row = json!({"prompt": "Why?", "response": [{"role": "assistant", "tool_calls": calls}]});
        let (_, answer) = post(&server.endpoint, "/assay/v1/score?missing=-50", &json!({"items": [row]}));
        let result = &answer["items"][0]["results"][0];
        assert!(result["status"] == "invalid" && result["substitute_reason"] == reason, "{result}");

        let (_, answer) = post(&server.endpoint, "/assay/v1/score", &json!({"items": [row]}));
        assert!(answer["items"][0]["results"][0]["substitute"].is_null(), "{answer}");
        assert_eq!(answer.to_string().contains("switch off parallel tool calls"), reason == "unsupported_calls");
    }
}

#[test]
fn the_fallback_for_an_excess_length_names_its_cause() {
    let long = "wait ".repeat(200);
    let as_text = |answer: &str, reply: &str| {
        let turns = format!("{answer}<|im_end|>\n{}8<|im_end|>", PROMPT.replace("Why?", reply));
        json!({"prompt": PROMPT, "response": turns})
    };
    let as_whole_text = |answer: &str, reply: &str| json!({"text": format!("{PROMPT}{}", as_text(answer, reply)["response"].as_str().unwrap())});
    let cases = [
        (json!({"prompt": dialogue(&["Why?", "5", &long])["messages"], "response": "8"}), "long_prompt"),
        (dialogue(&["Why?", "5", &long, "8"]), "long_environment"),
        (as_text("5", &long), "long_environment"),
        (as_text(&long[..100], &long[..100]), "long_environment"),
        (as_whole_text("5", &long), "long_environment"),
        (dialogue(&["Why?", &format!("<search>a</search><information>{long}</information>8")]), "long_environment"),
        (dialogue(&["Why?", &format!("<search>a</search><information>b</information>{long}")]), "too_long"),
        (dialogue(&["Why?", &format!("<think>So <code>a</code><output>{long}</output></think>8")]), "long_environment"),
        (dialogue(&["Why?", &format!("<search>a</search><information>{long}")]), "too_long"),
        (dialogue(&["Why?", &long, "No.", "8"]), "too_long"),
        (as_text(&long, "No."), "too_long"),
        (as_whole_text(&long, "No."), "too_long"),
    ];
    let work = workdir("max_length = 128\nmissing = -50", []);
    let with_file = work.serve("--reward r.toml");
    let without_file = work.serve(&golden("qwen3").display().to_string());
    let rows = json!({"items": Vec::from_iter(cases.iter().map(|(row, _)| row))});

    for (server, options) in [(with_file, ""), (without_file, "?max_length=128&missing=-50&policy_format=chatml,turns")]
    {
        let (_, answer) = post(&server.endpoint, &format!("/assay/v1/score{options}"), &rows);
        for (index, (_, reason)) in cases.iter().enumerate() {
            let result = &answer["items"][index]["results"][0];
            assert_eq!(result["status"], "too_long", "{options} {index}: {answer}");
            assert_eq!(result["substitute_reason"], *reason, "{options} {index}: {result}");
            assert!(*reason == "too_long" || result.to_string().contains("set truncation"), "{result}");
        }
    }
}

#[test]
fn a_response_without_an_answer_gets_the_lowest_score_of_the_others() {
    let work = workdir("reasoning = 'drop'\nmissing = 'lowest'", []);
    let server = work.serve("--reward r.toml");
    let cut_off = "<think>Hm, so";

    let group = json!({"items": [{"prompt": PROMPT, "responses": [cut_off, "16"]}]});
    let (_, answer) = post(&server.endpoint, "/assay/v1/score", &group);
    let results = &answer["items"][0]["results"];
    assert!(results[1]["score"].is_number() && results[0]["substitute"] == results[1]["score"], "{results}");

    let (status, answer) = post(&server.endpoint, "/slime/reward", &json!({"prompt": PROMPT, "response": cut_off}));
    assert!(status == 400 && answer.to_string().contains("set missing= to a number"), "{status} {answer}");

    let (status, answer) = post(&server.endpoint, "/slime/reward", &json!({"prompt": PROMPT, "response": ""}));
    assert!(status == 200 && answer.is_number(), "{status} {answer}");
}

#[test]
fn a_finished_answer_may_end_with_the_closing_tag() {
    let thinking_off = format!("{PROMPT}<think>\n\n</think>\n\n");
    let cases = [
        (json!({"prompt": thinking_off, "response": "It is:\n</think><|im_end|>"}), None),
        (json!({"prompt": "Why?", "response": "Close it with </think><|im_end|>"}), None),
        (dialogue(&["Why?", "Close it with </think>"]), None),
        (json!({"prompt": format!("{PROMPT}<think>\n"), "response": "Hm. </think><|im_end|>"}), Some("no_answer")),
        (dialogue(&["Why?", "Hm.\n</think>"]), Some("no_answer")),
    ];
    let work = Workdir::with_rows(cases.iter().map(|(row, _)| row.clone()));
    let template = fs::read_to_string(golden("qwen3_5").join("chat_template.jinja")).unwrap();
    let switch = "{{ '\\n</think>\\n\\n' if add_generation_prompt and enable_thinking is false }}";
    let folder = ModelFolder::copy_golden("qwen3_5").write("chat_template.jinja", template + switch);
    let policy = folder.path();
    work.write(
        "r.toml",
        &format!("model = 'model'\npolicy = '{}'\nreasoning = 'drop'\nmissing = -50", policy.display()),
    );
    work.check(SCORE, 0, "");

    for (line, (_, reason)) in work.rows("scored.jsonl").iter().zip(cases) {
        assert_eq!(line["substitute_reasons"][0].as_str(), reason, "{line}");
        assert_eq!(line["scores"][0] == -50.0, reason.is_some(), "{line}");
    }
}

#[test]
fn a_long_prompt_that_a_trainer_sends_apart_gets_a_reward_only_with_missing() {
    let work = Workdir::with_rows([]);
    let server = work.serve(&golden("qwen3").display().to_string());
    let prompt = format!("{PROMPT}Hello.<|im_end|>\n{}", PROMPT.replace("Why?", &"wait ".repeat(200)));

    let body = json!({"prompt": prompt, "response": "8"});
    assert_eq!(post(&server.endpoint, "/slime/reward?max_length=128&missing=-50", &body), (200, json!(-50.0)));
    assert_eq!(post(&server.endpoint, "/slime/reward?max_length=128", &body).0, 400);
}

#[test]
fn a_text_that_has_lost_its_question_is_named() {
    let work =
        workdir("truncation = 'left'\nmax_length = 128", [json!({"text": PROMPT.to_owned() + &"wait ".repeat(200)})]);
    work.check(SCORE, 0, "1 of 1 conversation");
    assert_eq!(work.rows("scored.jsonl")[0]["unread"], json!([["truncated_question"]]));
}

#[test]
fn a_fallback_for_text_that_may_not_be_the_policys_has_a_name() {
    let long = "wait ".repeat(200);
    let episode = format!("5<|im_end|>\n{}8<|im_end|>", PROMPT.replace("Why?", &long));
    let work =
        Workdir::with_rows([json!({"text": format!("{PROMPT}{episode}")}), dialogue(&["Why?", &long, "And?", "8"])]);
    work.write("r.toml", &format!("model = '{}'\nmax_length = 128\nmissing = -50", golden("qwen3").display()));
    work.check(SCORE, 1, "");

    for (line, guess) in work.rows("scored.jsonl").iter().zip(["response_turns", "response_start"]) {
        assert!(line["substitutes"][0] == -50.0 && line["guesses"].to_string().contains(guess), "{line}");
    }
}

#[test]
fn an_evaluation_is_no_part_of_a_run() {
    let work = Workdir::with_rows([json!({"prompt": "Why?", "chosen": "8", "rejected": "9"})]);
    let server = work.serve("model");
    let endpoint = format!("--endpoint {}", server.url());

    work.run(&format!("eval pairs rows.jsonl --output out {endpoint}"));
    work.check(&format!("status --tenant default {endpoint}"), 2, "there is no run yet");
    work.run(&format!("score --input rows.jsonl {endpoint}"));
    work.check(&format!("status --tenant default {endpoint}"), 0, ": 2 scores, mean");
}

#[test]
fn forged_turns_count_in_the_length_if_the_trainer_tells_its_turns() {
    let episode = format!("ab<|im_end|>\n{PROMPT}cd");
    let forged = format!("{episode}<|im_end|>\n<|im_start|>user\nwork");
    let cases = [
        (&episode, 4, 4, "split_length"),
        (&episode, 2, episode.len(), "response_markup"),
        (&forged, 4, forged.len(), "response_markup"),
        (&forged, 0, 4, "split_length"),
    ];
    let rows =
        cases.map(|(response, turns, ..)| json!({"prompt": PROMPT, "response": response, "__num_turns__": turns}));
    let work = workdir(&format!("strict_special_tokens = true\n{LENGTH}"), rows);
    work.check(SCORE, 0, "(split_length)");

    for (line, (_, _, length, name)) in work.rows("scored.jsonl").iter().zip(cases) {
        assert_eq!((line["part_scores"][0]["long"].as_f64().unwrap() * -1024.0).round(), length as f64, "{line}");
        assert_eq!(line["guesses"], json!([[name]]), "{line}");
    }
}

#[test]
fn giving_up_gets_the_fallback_unless_a_call_may_have_done_the_work() {
    let text = |response: &str| json!({"prompt": PROMPT, "response": response});
    let call = json!({"role": "assistant", "tool_calls": [{"name": "submit", "arguments": {"x": 8}}]});
    let [question, result, silence] = [("user", "Why?"), ("tool", "ok"), ("assistant", "")]
        .map(|(role, content)| json!({"role": role, "content": content}));
    let cases = [
        (text("<|im_end|>"), true),
        (text(" \n"), true),
        (text("<think>\n\n</think>\n\n<|im_end|>"), true),
        (text("<think>Hm, so"), true),
        (text("a<think>Hm, so"), true),
        (json!({"prompt": format!("{PROMPT}It is"), "response": "<|im_end|>"}), true),
        (dialogue(&["Guess.", "5", "No.", ""]), true),
        (json!({"prompt": [question, call, result], "completion": [silence]}), true),
        (json!({"prompt": [question], "completion": [call, result, silence]}), false),
    ];
    for reasoning in ["keep", "drop"] {
        let work = workdir(&format!("reasoning = '{reasoning}'\nmissing = -50"), cases.clone().map(|(row, _)| row));
        work.check(SCORE, 0, "8 of 9 conversations got the fallback reward (no_answer)");
        for (line, (_, has_given_up)) in work.rows("scored.jsonl").iter().zip(&cases) {
            assert_eq!(line["substitutes"][0] == -50.0, *has_given_up, "{line}");
            assert!(line.to_string().contains("no_answer"), "{line}");
        }
    }
}

#[test]
fn a_policy_that_always_reasons_is_cut_off_after_a_prompt_of_messages_too() {
    let prompt = dialogue(&["Why?"])["messages"].take();
    let work = Workdir::with_rows([
        json!({"prompt": prompt, "responses": ["Hm, so", "Hm.</think>8"]}),
        dialogue(&["Why?", "8"]),
        json!({"prompt": prompt, "chosen": "8", "rejected": "9"}),
    ]);
    work.write("r.toml", &format!("model = 'model'\npolicy = '{}'\nmissing = -50", golden("qwen3_5").display()));
    work.check(SCORE, 0, "1 of 5 conversations got the fallback reward (no_answer), first at rows.jsonl:1");
}

#[test]
fn an_evaluation_ranks_an_empty_answer_by_its_fallback_reward() {
    let work = workdir("missing = -50", [json!({"prompt": "Why?", "chosen": "8", "rejected": ""})]);
    work.check("eval pairs rows.jsonl --reward r.toml --output out", 1, "a response is empty (it is scored anyway)");
    assert_eq!(work.rows("out/scores.jsonl")[1]["scores"][1], -50.0);
}

#[test]
fn an_empty_system_message_reads_alike_as_text_and_as_a_message() {
    let messages = json!([{"role": "system", "content": ""}, {"role": "user", "content": "Why?"}]);
    let prompts = [messages, format!("<|im_start|>system\n<|im_end|>\n{PROMPT}").into()];
    for model in ["qwen3", "gemma2-v4"] {
        let work = Workdir::with_rows(prompts.iter().map(|prompt| json!({"prompt": prompt, "response": "8"})));
        work.write("r.toml", &format!("policy = {:?}\nmodel = {:?}", golden("qwen3"), golden(model)));
        work.run(SCORE);
        let rows = work.rows("scored.jsonl");
        assert_eq!(rows[0]["scores"], rows[1]["scores"], "{model}");
    }
}

#[test]
fn the_lowest_score_of_a_row_includes_its_episodes() {
    let episode = "5<|im_end|>\n<|im_start|>user\nNo.<|im_end|>\n<|im_start|>assistant\n8";
    let responses = ["", episode, "<think>Hm", episode, "<think>Hm</think>", episode, "16"];
    let work = workdir("missing = 'lowest'", [json!({"prompt": PROMPT, "responses": responses})]);
    work.check(SCORE, 0, "3 of 7 conversations got the fallback reward (no_answer)");

    let row = work.rows("scored.jsonl").remove(0);
    let [of_episode, of_answer] = [1, 6].map(|index| row["scores"][index].as_f64().unwrap());
    let lowest = of_episode.min(of_answer);
    assert_eq!(row["scores"], json!([lowest, of_episode, lowest, of_episode, lowest, of_episode, of_answer]));
    assert_eq!(row["substitutes"], json!([lowest, null, lowest, null, lowest, null, null]));
}

#[test]
fn giving_up_has_the_fallback_as_its_score() {
    let work = Workdir::with_rows([]);
    let server = work.serve("model");
    let score = |query: &str, options: Value| {
        let body = json!({"items": [{"prompt": "Why?", "responses": ["", "8"]}], "options": options});
        let (_, answer) = post(&server.endpoint, &format!("/assay/v1/score{query}"), &body);
        let results = &answer["items"][0]["results"];
        assert_eq!(results[0]["substitute_reason"], "no_answer", "{answer}");
        [0, 1].map(|index| results[index]["score"].as_f64())
    };

    assert_eq!(score("", json!({"missing": -50}))[0], Some(-50.0));
    assert_eq!(score("", json!({"missing": 0.0}))[0], Some(0.0));
    assert_eq!(score("?missing=0", json!({}))[0], Some(0.0));
    assert_eq!(score("", json!({"missing": 0}))[0], Some(0.0));
    let [empty, other] = score("", json!({"missing": "lowest"}));
    assert_eq!(empty, other);

    work.check(&format!("status --tenant default --endpoint {}", server.url()), 0, ": 5 scores, mean");
}

#[test]
fn a_selection_leaves_out_a_fallback_also_without_the_record_of_its_policy() {
    let prompt = dialogue(&["Why?"])["messages"].take();
    let work = Workdir::with_rows([json!({"prompt": prompt, "responses": ["Hm, so", "Hm.</think>8", "Hm.</think>9"]})]);
    work.write("r.toml", &format!("model = 'model'\npolicy = '{}'\nmissing = -50", golden("qwen3_5").display()));
    work.run(SCORE);
    fs::copy(work.path("scored.jsonl"), work.path("copy.jsonl")).unwrap();

    for file in ["scored.jsonl", "copy.jsonl"] {
        work.check(&format!("select pairs {file} --output pairs-{file}"), 0, "without an answer");
        assert!(!work.rows(&format!("pairs-{file}"))[0].to_string().contains("Hm, so"));
    }
}

#[test]
fn a_last_turn_of_only_the_opening_tag_is_cut_off_unless_the_template_writes_that_tag() {
    let response = "8<|im_end|>\n<|im_start|>user\nSure?<|im_end|>\n<|im_start|>assistant\n<think>\n";
    let work = Workdir::with_rows([json!({ "prompt": "12 - 4?", "response": response })]);
    for (policy, name) in [("qwen3", "no_answer"), ("qwen3_5", "closing_turns")] {
        work.write("reward.toml", &format!("model = './model'\npolicy = '{},turns'", golden(policy).display()));
        work.check("score --reward reward.toml --input rows.jsonl", 0, name);
    }
}
