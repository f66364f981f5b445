//! Tests `assay score` as users run it: golden scores, the output's format, errors of single lines, and errors that end
//! the run.

use std::path::Path;

use serde_json::{Value, json};
use tests::{GOLDEN, golden};

use crate::support::assay::{ScoreOutput, assay, command, golden_rows, jsonl, messages, score, token_ids};
use crate::support::golden::{TOLERANCE, checkpoints_by_depth};
use crate::support::invalid_rows::INVALID;
use crate::support::replica;

/// A checkpoint with a BOS rule and a limit of 8,192 tokens.
const MODEL: &str = "gemma2-v4";

/// Invalid command lines, with parts of the error message. `MODEL` stands for an existing model.
const INVALID_CALLS: &[(&[&str], &[&str])] = &[
    (&[], &["Usage"]),
    (&["scores"], &["unrecognized subcommand"]),
    (&["score"], &["--model"]),
    (&["score", "--model", "MODEL", "--frobnicate"], &["--frobnicate"]),
    (&["score", "--model", "MODEL", "--truncate", "middle"], &["middle", "none, left, right"]),
    (&["score", "--model", "MODEL", "--tensor-parallel", "0"], &["--tensor-parallel"]),
    (&["score", "--model", "MODEL", "--threads", "0"], &["--threads"]),
    (&["score", "--model", "MODEL", "--max-batch-tokens", "many"], &["--max-batch-tokens"]),
    (&["score", "--model", "MODEL", "--tensor-parallel", "3"], &["split over 3 ranks", "fit this model: 1, 2, 4"]),
    (&["score", "--model", "MODEL", "--tensor-parallel", "8"], &["kv_heads 4", "fit this model: 1, 2, 4"]),
    (&["inspect", "--model", "MODEL", "--tensor-parallel", "3"], &["split over 3 ranks", "fit this model: 1, 2, 4"]),
    (&["score", "--model", "MODEL", "--max-length", "9000"], &["9000", "limit of 8192"]),
    (
        &["score", "--model", "MODEL", "--max-length", "701", "--max-batch-tokens", "700", "--prefix-cache", "0"],
        &["701", "700"],
    ),
    (&["score", "--model", "nowhere"], &["nowhere", "owner/name"]),
    (&["score", "--model", "/"], &["config.json"]),
    (&["score", "--model", "MODEL/config.json"], &["config.json", "is a file"]),
    (&["score", "--model", "MODEL", "--input", "/nowhere/input"], &["cannot open /nowhere/input"]),
    (&["score", "--model", "MODEL", "--input", "/dev"], &["/dev is a folder"]),
    (&["score", "--model", "MODEL", "--output", "/nowhere/output"], &["cannot write /nowhere/output"]),
    (&["score", "--model", "MODEL", "--stats", "/nowhere/stats"], &["cannot write /nowhere/stats"]),
];

/// A valid line.
const VALID: &str = r#"{"prompt": "How many?", "responses": ["Four."]}"#;

/// Returns the rendered chat template of a line, as `inspect` shows it.
fn rendered(name: &str, line: &str) -> String {
    let call = assay(&["inspect", "--model", golden(name).to_str().unwrap(), "--input", "-"], line.as_bytes());
    let shown = call.stdout.lines().find_map(|line| line.strip_prefix("  text "));
    // for plain text, quoted as in JSON
    serde_json::from_str(shown.unwrap().trim()).unwrap()
}

fn same_bits(scores: &[f32]) -> bool {
    scores.windows(2).all(|pair| pair[0].to_bits() == pair[1].to_bits())
}

fn statuses(line: &Value) -> Vec<&str> {
    line["status"].as_array().unwrap().iter().map(|status| status.as_str().unwrap()).collect()
}

// === golden scores ===

#[test]
fn the_command_gives_every_golden_score_on_1_2_and_4_ranks() {
    for name in GOLDEN {
        let rows = golden_rows(name);
        let rank_counts = if checkpoints_by_depth().contains(&name) { &["1", "2", "4"][..] } else { &["1"] };
        for &ranks in rank_counts {
            let scored = score(&golden(name), &["--tensor-parallel", ranks, "--threads", "2"], messages(&rows));
            let scores = scored.all_scores();
            assert_eq!((scores.len(), scored.call.stderr.as_str()), (rows.len(), ""));
            for ((row, line), score) in rows.iter().zip(&scored.lines).zip(scores) {
                let reference = row["score"].as_f64().unwrap();
                let error = (f64::from(score) - reference).abs() / reference.abs().max(1.0);
                assert!(error < TOLERANCE, "{name}, {ranks} ranks, line {}: {error:.1e}", line["id"]);
                assert_eq!(line["tokens"], json!([token_ids(row).len()]), "{name}, line {}", line["id"]);
            }
        }
    }
}

#[test]
fn a_printed_score_is_the_score_to_the_last_bit() {
    for &name in checkpoints_by_depth() {
        let rows = golden_rows(name);
        let scored = score(&golden(name), &[], messages(&rows));
        let replica = replica::load(name, 1, 2);
        for (row, line) in rows.iter().zip(scored.call.stdout.lines()) {
            let (_, printed) = line.split_once("\"scores\":[").unwrap();
            let printed: f32 = printed.split(']').next().unwrap().parse().unwrap();
            let computed = replica::scores(&replica, &[token_ids(row).into()])[0];
            assert_eq!(printed.to_bits(), computed.to_bits(), "{name}: {printed} {computed}");
        }
    }
}

// === one line for each line ===

#[test]
fn a_line_that_cannot_be_scored_says_why_and_the_others_go_on() {
    let lines: Vec<&str> = INVALID.iter().flat_map(|(line, _)| [*line, VALID]).collect();
    let ScoreOutput { call, lines, stats, input } = score(&golden(MODEL), &[], lines.join("\n"));

    assert_eq!((call.status, lines.len()), (Some(1), 2 * INVALID.len()));
    for (number, (pair, (line, message))) in lines.chunks(2).zip(INVALID).enumerate() {
        let failed = &pair[0];
        let valid = &pair[1];
        assert_eq!((&failed["scores"], &failed["tokens"]), (&json!([null]), &json!([0])), "{line}");
        assert_eq!(failed["status"], json!(["invalid"]), "{line}");
        let error = failed["errors"][0].as_str().unwrap();
        assert!(error.starts_with(&format!("{input}:{}: ", 2 * number + 1)), "{line}: {error}");
        assert!(error.contains(message), "{line}: {error}");
        assert_eq!(valid, &lines[1], "after {line}");
    }

    assert_eq!(lines[1]["status"], json!(["ok"]));
    assert_eq!(lines[1].get("errors"), None);
    assert_eq!((&stats["conversations"], &stats["failed"]), (&json!(INVALID.len()), &json!(INVALID.len())));
}

#[test]
fn invalid_utf8_crlf_and_blank_lines_each_get_an_output_line() {
    let mut input = Vec::new();
    input.extend_from_slice(b"{\"text\": \"\xff\xfe\"}\n");
    input.extend_from_slice(b"{\"text\": \"hello\"}\r\n");
    input.extend_from_slice(b"\r\n\0\n\n");
    input.extend_from_slice(b"{\"text\": \"hello\"}");

    let scored = score(&golden(MODEL), &[], input);
    let ok: Vec<bool> = scored.scores().iter().map(Option::is_some).collect();
    assert_eq!(ok, [false, true, false, false, false, true]);
    assert_eq!(scored.lines[1], scored.lines[5]);
    assert!(scored.lines[0]["errors"][0].as_str().unwrap().contains("not a JSON object"));
    assert!(score(&golden(MODEL), &[], "").all_scores().is_empty());
}

#[test]
fn very_long_lines_are_scored_or_reported_as_too_long() {
    let note = "x".repeat(6 << 20);
    let long = "word ".repeat(100_000);
    let lines = [json!({ "note": note, "text": "hello" }), json!({ "text": long }), json!({ "text": "hello" })];

    let scored = score(&golden(MODEL), &[], jsonl(lines));
    assert_eq!(scored.lines[0], scored.lines[2]);
    assert_eq!(scored.lines[1]["status"], json!(["too_long"]));
    // tokenization stops early, so the reported number is a lower bound
    let tokens = scored.lines[1]["tokens"][0].as_u64().unwrap();
    assert!((2049..100_000).contains(&tokens), "{tokens}");
}

#[test]
fn a_custom_chat_template_changes_scores_and_fingerprint() {
    let folder = tempfile::tempdir().unwrap();
    let template = folder.path().join("any.txt");
    std::fs::write(&template, "{% for m in messages %}\r\n{{ m.content }}{% endfor %}").unwrap();
    let lines = || {
        let turns = [json!({ "role": "user", "content": "hello" }), json!({ "role": "assistant", "content": "hello" })];
        jsonl([json!({ "messages": turns }), json!({ "text": "hellohello" })])
    };

    let builtin = score(&golden(MODEL), &[], lines());
    let custom = score(&golden(MODEL), &["--chat-template", template.to_str().unwrap()], lines());

    assert_ne!(builtin.lines[0]["scores"], builtin.lines[1]["scores"]);
    assert_eq!(custom.lines[0], custom.lines[1]);
    assert_eq!(builtin.lines[1]["scores"], custom.lines[1]["scores"]);
    assert_ne!(builtin.stats["fingerprint"], custom.stats["fingerprint"]);
}

#[test]
fn ids_come_back_as_they_were_written() {
    let written = [
        "7",
        "123456789012345678901234567890",
        "-0.0",
        "1.50",
        "1e5",
        r#""caf\u00e9 café""#,
        r#""""#,
        "null",
        "true",
        r#"{"b": [1,  2.0, null], "a": {"id": "inner"}}"#,
        "[]",
    ];
    let text = |id: &&str| format!("{{\"id\": {id}, \"text\": \"hi\"}}\n{{\"messages\": [], \"id\" :{id} }}\n");
    let input: String = written.iter().map(text).collect();

    let scored = score(&golden(MODEL), &[], input + "{\"text\": \"hi\"}\n");

    let mut lines = scored.call.stdout.lines();
    for id in written {
        for status in ["ok", "invalid"] {
            let line = lines.next().unwrap();
            assert!(line.starts_with(&format!("{{\"id\":{id},\"scores\":[")), "{line}");
            assert!(line.contains(&format!("\"status\":[\"{status}\"]")), "{line}");
        }
    }
    assert!(lines.next().unwrap().starts_with("{\"scores\":["));
    assert_eq!(lines.next(), None);
}

#[test]
fn an_invalid_response_does_not_affect_the_rest_of_its_group() {
    let parts = json!([{ "type": "text", "text": "Fo" }, { "type": "text", "text": "ur." }]);
    let responses = json!(["Four.", null, "", parts, [], 3, [{ "type": "image" }], "Four."]);
    let input = jsonl([
        json!({ "id": 1, "prompt": "How many?", "responses": responses }),
        json!({ "id": 2, "prompt": [{ "role": "robot", "content": "a" }], "responses": ["a", null, "b"] }),
        json!({ "id": 3, "text": "hi", "responses": ["the caller's", null] }),
    ]);

    let scored = score(&golden(MODEL), &[], input);

    let group = &scored.lines[0];
    let ok = [true, false, true, true, false, false, false, true];
    assert_eq!(statuses(group), ok.map(|ok| if ok { "ok" } else { "invalid" }));
    for (i, ok) in ok.into_iter().enumerate() {
        assert_eq!((group["scores"][i].is_f64(), group["tokens"][i] != 0, group["errors"][i].is_null()), (ok, ok, ok));
        let named = |error: &str| error.contains(&format!(":1: responses[{i}]"));
        assert!(group["errors"][i].as_str().is_none_or(named), "{}", group["errors"][i]);
    }

    assert_eq!(group["scores"][0], group["scores"][3]);
    assert_eq!(group["scores"][0], group["scores"][7]);
    assert_ne!(group["scores"][0], group["scores"][2]);

    assert_eq!(statuses(&scored.lines[1]), ["invalid"; 3]);
    assert!(scored.lines[1]["errors"][0].as_str().unwrap().contains("prompt[0].role"));
    assert_eq!(statuses(&scored.lines[2]), ["ok"]);
}

// === what a row means ===

#[test]
fn extra_and_null_columns_do_not_change_a_row() {
    let turns =
        |answer: &str| json!([{ "role": "user", "content": "2 + 2?" }, { "role": "assistant", "content": answer }]);
    let chosen = turns("4");
    let rejected = turns("5");
    let pairs = [
        json!({ "prompt": "2 + 2?", "responses": ["4", "5"] }),
        json!({ "prompt": "2 + 2?", "chosen": "4", "rejected": "5" }),
        json!({ "prompt": "2 + 2?", "chosen": chosen, "rejected": rejected, "messages": chosen, "score_chosen": 8.0 }),
        json!({ "chosen": chosen, "rejected": rejected, "text": "2 + 2 4", "tools": [], "chat_template_kwargs": {} }),
    ];
    let singles = [
        json!({ "messages": chosen }),
        json!({ "prompt": "2 + 2?", "response": "4", "chosen": null, "rejected": null, "messages": null }),
        json!({ "prompt": "2 + 2?", "messages": chosen, "documents": [] }),
    ];
    let unread = "{\"id\": NaN, \"prompt\": \"2 + 2?\", \"response\": \"4\", \"label\": -Infinity, \"chosen\": NaN}\n";
    let rows = jsonl(pairs.iter().chain(&singles).cloned()) + unread;

    let scored = score(&golden(MODEL), &[], &rows);
    let scores: Vec<_> = scored.lines.iter().map(|line| &line["scores"]).collect();
    assert!(
        scores[..4].iter().all(|row_scores| *row_scores == scores[0]) && scores[0][1].is_f64(),
        "{}",
        scored.call.stdout
    );
    assert!(scores[4..].iter().all(|row_scores| **row_scores == json!([scores[0][0]])), "{}", scored.call.stdout);
    assert_eq!(scored.lines[7]["id"], Value::Null);

    // `inspect` shows the tokens that are scored
    let model = golden(MODEL);
    let shown = |rows: &str, flags: &[&str]| {
        let call = ["inspect", "--model", model.to_str().unwrap(), "--input", "-", "--json"];
        let call = assay(&[&call[..], flags].concat(), rows.as_bytes());
        assert_eq!(call.status, Some(0), "{}{}", call.stdout, call.stderr);
        let lines = call.stdout.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.map(|line| line["input_ids"].as_array().unwrap().len()).collect::<Vec<_>>()
    };
    let tokens = scored.lines.iter().flat_map(|line| line["tokens"].as_array().unwrap());
    assert_eq!(shown(&rows, &[]), tokens.map(|tokens| tokens.as_u64().unwrap() as usize).collect::<Vec<_>>());
    let named = jsonl([json!({ "q": "2 + 2?", "a": { "b": "4" }, "text": 3 })]);
    assert_eq!(
        shown(&named, &["--column", "prompt=q", "--column", "response=a.b"]),
        shown(&jsonl([singles[0].clone()]), &[])
    );
}

// === what the model reads ===

#[test]
fn messages_groups_text_and_ids_are_the_same_conversation() {
    for (name, bos) in
        GOLDEN.into_iter().zip(["<bos>", "<bos>", "<bos>", "<s>", "<|begin_of_text|>", "<s>", "", "", "", "", "<bos>"])
    {
        let text = rendered(name, VALID);
        let text = text.strip_prefix(bos).unwrap_or(&text);
        let user = json!({ "role": "user", "content": "How many?" });
        let input = jsonl([
            json!({ "messages": [user, { "role": "assistant", "content": "Four." }] }),
            json!({ "prompt": [user], "responses": ["Four."] }),
            json!({ "prompt": "How many?", "responses": ["Four."] }),
            json!({ "text": text }),
            json!({ "text": format!("{bos}{text}") }),
            json!({ "text": format!("{bos}{bos}{text}") }),
        ]);

        let scored = score(&golden(name), &[], &input);
        assert!(same_bits(&scored.all_scores()), "{name}: {}", scored.call.stdout);
        assert!(scored.lines.iter().all(|line| line["tokens"] == scored.lines[0]["tokens"]));
    }
}

#[test]
fn a_conversation_beyond_the_limit_is_refused_with_both_lengths() {
    let rows = golden_rows(MODEL);
    let long = token_ids(&rows[0]).len();
    let scored = score(&golden(MODEL), &["--max-length", "45"], messages(&rows[..3]));
    assert_eq!(scored.call.status, Some(1));
    assert_eq!(scored.lines[0]["status"], json!(["too_long"]));
    assert_eq!((&scored.lines[0]["scores"], &scored.lines[0]["tokens"]), (&json!([null]), &json!([long])));
    let error = scored.lines[0]["errors"][0].as_str().unwrap();
    assert!(error.contains(&format!("{long} tokens exceed the limit of 45")), "{error}");

    // exactly as long as the limit
    assert_eq!((&scored.lines[2]["status"], &scored.lines[2]["tokens"]), (&json!(["ok"]), &json!([45])));

    // without a prefix cache, the default limit is the step's budget if that is less than the model's limit
    let scored = score(&golden(MODEL), &["--max-batch-tokens", "200", "--prefix-cache", "0"], messages(&rows[..3]));
    let error = scored.lines[0]["errors"][0].as_str().unwrap();
    assert!(error.contains(&format!("{long} tokens exceed the limit of 200")), "{error}");
}

#[test]
fn truncation_keeps_the_side_and_the_bos_that_it_promises() {
    const LIMIT: usize = 40;
    for &name in checkpoints_by_depth() {
        let rows = golden_rows(name);
        let full = token_ids(&rows[0]);
        let bos = usize::from(!name.starts_with("qwen"));
        let left = [&full[..bos], &full[full.len() - (LIMIT - bos)..]].concat();
        for (side, remaining) in [("left", left.as_slice()), ("right", &full[..LIMIT])] {
            let flags = ["--max-length", &LIMIT.to_string(), "--truncate", side];
            let truncated = score(&golden(name), &flags, messages(&rows[..1]));
            let reference = score(&golden(name), &[], jsonl([json!({ "input_ids": remaining })]));
            assert_eq!(truncated.lines[0]["status"], json!(["truncated"]));
            assert_eq!((&truncated.lines[0]["tokens"], truncated.lines[0].get("errors")), (&json!([LIMIT]), None));
            assert!(same_bits(&[truncated.all_scores(), reference.all_scores()].concat()), "{name}, {side}");
        }
    }
}

// === the call ===

#[test]
fn a_wrong_call_ends_with_status_2_and_says_what_is_wrong() {
    let model = golden(MODEL);
    for (arguments, words) in INVALID_CALLS {
        let arguments: Vec<_> =
            arguments.iter().map(|argument| argument.replace("MODEL", model.to_str().unwrap())).collect();
        let call = assay(&arguments.iter().map(String::as_str).collect::<Vec<_>>(), b"");
        assert_eq!((call.status, call.stdout.as_str()), (Some(2), ""), "{arguments:?}: {}", call.stderr);
        for word in *words {
            assert!(call.stderr.contains(word), "{arguments:?}: no {word:?} in: {}", call.stderr);
        }
        assert!(!call.stderr.contains('\x1b'), "colours go to terminals only: {:?}", call.stderr);
    }
}

#[test]
fn help_and_version_are_no_errors() {
    for arguments in [&["--help"][..], &["--version"], &["score", "--help"], &["inspect", "--help"]] {
        let call = assay(arguments, b"");
        assert_eq!((call.status, call.stderr.as_str()), (Some(0), ""), "{arguments:?}");
        assert!(call.stdout.contains("assay"), "{arguments:?}: {}", call.stdout);
    }
}

#[test]
fn files_and_pipes_give_the_same_answers() {
    let folder = tempfile::tempdir().unwrap();
    let output = folder.path().join("scores.jsonl");
    let input = messages(&golden_rows(MODEL));
    let model = golden(MODEL);

    let piped = assay(&["score", "--model", model.to_str().unwrap()], input.as_bytes());
    let from_file = score(&model, &["--output", output.to_str().unwrap()], &input);

    assert_eq!((from_file.call.status, from_file.call.stdout.as_str()), (Some(0), ""));
    assert_eq!(std::fs::read_to_string(&output).unwrap(), piped.stdout);
    assert!(Path::new(&from_file.input).parent() != output.parent());
}

/// Runs `assay score` with these flags. Returns the exit status and standard error.
fn score_files(flags: &[&str]) -> (Option<i32>, String) {
    let model = golden("gemma2-v4");
    let run = command(&[&["score", "--model", model.to_str().unwrap()], flags].concat()).output().unwrap();
    (run.status.code(), String::from_utf8_lossy(&run.stderr).into_owned())
}

#[test]
fn no_file_is_overwritten_by_mistake() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let line = "{\"prompt\": \"hello\", \"response\": \"hello\"}\n";
    std::fs::write(path("in"), line).unwrap();
    std::fs::write(path("old"), "precious").unwrap();
    std::os::unix::fs::symlink(path("in"), path("link")).unwrap();

    let input = path("in");
    let old = path("old");
    let link = path("link");
    let new = path("new");
    let calls: [(&[&str], &str); 6] = [
        (&["--input", &input, "--output", &input], "--output is the input file"),
        (&["--input", &input, "--output", &link], "--output is the input file"),
        (&["--input", &input, "--stats", &input], "--stats is the input file"),
        (&["--input", &input, "--output", &old, "--stats", &old], "--output and --stats are the same file"),
        (&["--input", &input, "--output", &old, "--tensor-parallel", "3"], "world sizes that fit"),
        (&["--input", &input, "--output", &new, "--stats", "/nowhere/stats"], "/nowhere/stats"),
    ];

    for (flags, problem) in calls {
        let (code, stderr) = score_files(flags);
        assert_eq!(code, Some(2), "{flags:?}: {stderr}");
        assert!(stderr.contains(problem), "{flags:?}: {stderr}");
        assert_eq!(std::fs::read_to_string(path("in")).unwrap(), line, "{flags:?}");
        assert_eq!(std::fs::read_to_string(path("old")).unwrap(), "precious", "{flags:?}");
    }

    let (code, stderr) = score_files(&["--input", &input, "--output", &old]);
    assert_eq!((code, stderr.as_str()), (Some(0), ""));
    assert!(std::fs::read_to_string(path("old")).unwrap().starts_with("{\"scores\":["), "replaced as a whole");
}

#[test]
fn failures_are_summarized_and_tools_that_the_template_ignores_are_refused() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name).to_str().unwrap().to_owned();
    let turns = r#"[{"role": "user", "content": "a"}, {"role": "assistant", "content": "b"}]"#;
    let lines = format!("{{\"messages\": {turns}}}\n{{\"messages\": {turns}, \"tools\": [{{\"name\": \"f\"}}]}}\n");
    std::fs::write(path("in"), lines).unwrap();

    let (code, stderr) = score_files(&["--input", &path("in"), "--output", &path("out")]);
    assert_eq!(code, Some(1));
    assert!(stderr.contains("1 of 2 conversations have no score; the first: "), "{stderr}");
    assert!(stderr.contains("in:2: the chat template does not read tools: name the policy"), "{stderr}");
}
