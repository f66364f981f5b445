//! Tests encoder models: the ids and logits of transformers in float64 (tests/golden/encoders.py), the bits, and the
//! refusals.

use std::path::{Path, PathBuf};

use proto::v1;
use proto::v1::reward_service_client::RewardServiceClient;
use serde_json::{Value, json};
use tests::golden;

use crate::support::assay::{assay, jsonl, score};
use crate::support::folder::{ModelFolder, WEIGHTS, check_score, read_tensors};
use crate::support::http::post;
use crate::support::hub::cache_with_public_model;
use crate::support::up::{UpServer, get};

const CHECKPOINTS: [&str; 7] =
    ["bert", "distilbert", "distilbert-cased", "roberta", "xlm-roberta", "deberta-v2", "deberta-v3"];
const PUBLISHED: &str = "cross-encoder/ms-marco-MiniLM-L6-v2";
/// The labels of bert need this choice. It is the default of the others.
const PAIR: [&str; 2] = ["--encoder-input", "pair"];
const CONFIG: &str = "config.json";
const TOKENIZER_CONFIG: &str = "tokenizer_config.json";

/// Rows, with the results of transformers for them under some flags.
#[derive(serde::Deserialize)]
struct Run {
    flags: Vec<String>,
    rows: Vec<Expected>,
}

#[derive(serde::Deserialize)]
struct Expected {
    row: Value,
    input_ids: Vec<u32>,
    logits: Vec<f64>,
}

fn checkpoint(name: &str) -> PathBuf {
    golden(&format!("encoders/{name}"))
}

fn copy(name: &str) -> ModelFolder {
    ModelFolder::copy_golden(&format!("encoders/{name}"))
}

fn read_runs(file: &Path) -> Vec<Run> {
    let mut runs: Vec<Run> = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    // a separator acts as in transformers only in a document
    for Expected { row, .. } in runs.iter_mut().flat_map(|run| &mut run.rows) {
        if row["responses"][0].as_str().is_some_and(|response| response.contains("[SEP]") || response.contains("</s>"))
        {
            *row = json!({"query": row["prompt"], "documents": row["responses"]});
        }
    }
    runs
}

/// Returns the conversations of a checkpoint that are not truncated.
fn whole_rows(name: &str) -> Vec<Expected> {
    read_runs(&checkpoint(name).join("expected.json")).swap_remove(0).rows
}

/// Returns what `assay inspect` shows of each row.
fn inspect_rows(model: &Path, flags: &[&str], rows: impl IntoIterator<Item = Value>) -> Vec<Value> {
    let input = tempfile::NamedTempFile::with_suffix(".jsonl").unwrap();
    std::fs::write(&input, jsonl(rows)).unwrap();

    let arguments =
        ["inspect", "--json", "--model", model.to_str().unwrap(), "--input", input.path().to_str().unwrap()];
    let call = assay(&[&arguments, flags].concat(), b"");
    assert_ne!(call.status, Some(2), "{}", call.stderr);
    call.stdout.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn pair(prompt: &str, response: &str) -> Value {
    json!({"prompt": prompt, "responses": [response]})
}

#[test]
fn every_family_has_the_ids_and_logits_of_transformers() {
    for name in CHECKPOINTS {
        let model = checkpoint(name);
        for Run { flags, rows } in read_runs(&model.join("expected.json")) {
            let flags: Vec<_> =
                flags.iter().map(String::as_str).chain(PAIR.into_iter().filter(|_| name == "bert")).collect();
            let inputs = || rows.iter().map(|expected| expected.row.clone());

            let tokens = inspect_rows(&model, &flags, inputs());
            let scored = score(&model, &flags, jsonl(inputs()));
            // one response has a special token, and one is empty
            let is_expected =
                |line: &str| ["control_token", "no_answer", "truncat"].iter().any(|name| line.contains(name));
            assert_eq!(scored.call.stderr.lines().find(|line| !is_expected(line)), None, "{name}");
            assert_eq!((tokens.len(), scored.lines.len()), (rows.len(), rows.len()));

            for ((expected, tokens), found) in rows.iter().zip(tokens).zip(scored.all_scores()) {
                assert_eq!(tokens["input_ids"], json!(expected.input_ids), "{name} {flags:?} {}", expected.row);
                // the score of bert is the second of three labels
                check_score(found, expected.logits[usize::from(name == "bert")]);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_published_cross_encoder_has_the_logits_of_transformers_through_grpc_and_rerank() {
    let Some(cache) = cache_with_public_model(PUBLISHED) else { return };
    let up = UpServer::start(Path::new(PUBLISHED), &["--offline", "--cache-dir", cache.to_str().unwrap()]);
    let rows = read_runs(&golden("encoders/published.json")).swap_remove(0).rows;
    let query = rows[0].row["prompt"].as_str().unwrap();
    let (with_query, others): (Vec<_>, Vec<_>) = rows.iter().partition(|expected| expected.row["prompt"] == query);

    let documents: Vec<_> = with_query.iter().map(|expected| &expected.row["responses"][0]).collect();
    let (status, ranking) =
        post(&up.endpoint, "/rerank", &json!({"model": PUBLISHED, "query": query, "documents": documents}));
    assert_eq!(status, 200, "{ranking}");
    let too_long = post(&up.endpoint, "/rerank", &json!({"query": query, "documents": ["word ".repeat(600)]})).1;
    assert!(too_long.to_string().contains("?truncation=left"), "{too_long}");

    let results = ranking["results"].as_array().unwrap();
    assert_eq!((results.len(), &results[0]["index"]), (documents.len(), &json!(0)));
    for result in results {
        let expected = with_query[result["index"].as_u64().unwrap() as usize];
        check_score(result["relevance_score"].as_f64().unwrap() as f32, expected.logits[0]);
    }

    // `assay score` speaks gRPC
    let input = jsonl(others.iter().map(|expected| expected.row.clone()));
    let call = assay(&["score", "--endpoint", &up.endpoint, "--input", "-"], input.as_bytes());
    assert_eq!(call.stdout.lines().count(), others.len(), "{}", call.stderr);
    for (line, expected) in call.stdout.lines().zip(others) {
        let line: Value = serde_json::from_str(line).unwrap();
        check_score(line["scores"][0].as_f64().unwrap() as f32, expected.logits[0]);
    }

    let input = v1::item::Input::TokenIds(v1::TokenIds { ids: rows[0].input_ids.clone() });
    let mut client = RewardServiceClient::connect(format!("http://{}", up.endpoint)).await.unwrap();
    let answer = client.score(v1::ScoreRequest { items: vec![input.into()], options: None }).await.unwrap();
    check_score(answer.into_inner().items[0].results[0].score.unwrap(), rows[0].logits[0]);
}

#[test]
fn the_bits_do_not_depend_on_the_batch_or_the_threads_and_all_tokens_count() {
    let prompt = "Berlin had a population of 3,520,031 registered inhabitants in an area of 891.82 square kilometers.";
    let responses = ["Berlin", "in Berlin", "Berlin is well known for its museums."];
    for name in ["bert", "roberta", "deberta-v3"] {
        let group = jsonl([json!({"prompt": prompt, "responses": responses})]);
        let together = score(&checkpoint(name), &[PAIR, ["--threads", "3"]].concat(), group);

        let reversed = jsonl(responses.iter().rev().map(|response| pair(prompt, response)));
        let flags = [PAIR, ["--threads", "1"], ["--max-batch-tokens", "128"]].concat();
        let mut apart = score(&checkpoint(name), &flags, reversed).all_scores();
        apart.reverse();

        assert_eq!(together.all_scores(), apart, "{name}");
        let tokens = together.lines[0]["tokens"].as_array().unwrap().iter().map(|count| count.as_u64().unwrap());
        assert_eq!(together.stats["computed_tokens"], tokens.sum::<u64>(), "{name}");
    }
}

#[test]
fn inspect_counts_the_parameters_and_names_the_machine_only_for_deberta() {
    for name in CHECKPOINTS {
        let description = copy(name).inspect(&[]);
        let tensors = read_tensors(&checkpoint(name).join(WEIGHTS));
        let parameters: usize = tensors.values().map(|tensor| tensor.shape.iter().product::<usize>()).sum();

        assert_eq!(description["parameters"], parameters, "{name}");
        assert_eq!(description["bytes_of_rank"], 4 * parameters);
        assert_eq!((&description["limit"], &description["tensor_parallel"]), (&json!(512), &json!([1])));
        let numerics = description["numerics"].as_str().unwrap();
        if name.starts_with("deberta") {
            assert!(numerics.starts_with("cpu f32 candle machine="), "{numerics}");
        } else {
            assert_eq!(numerics, "cpu f32 kernels=3 encoder=1");
        }
    }
}

#[test]
fn token_ids_are_read_and_truncated_as_the_pair_that_they_came_from() {
    for name in ["bert", "roberta"] {
        let runs = read_runs(&checkpoint(name).join("expected.json"));
        let flags: Vec<_> = runs[2].flags.iter().map(String::as_str).collect();
        let rows = runs[0].rows.iter().map(|expected| json!({"input_ids": expected.input_ids}));

        let tokens = inspect_rows(&checkpoint(name), &flags, rows);
        let found: Vec<_> = tokens.iter().map(|tokens| tokens["input_ids"].clone()).collect();
        assert_eq!(found, runs[2].rows.iter().map(|expected| json!(expected.input_ids)).collect::<Vec<_>>());
    }
}

#[test]
fn the_tokenizer_decides_if_the_model_gets_token_types() {
    let row = jsonl([whole_rows("bert").swap_remove(0).row]);
    let without_types = copy("bert").set(TOKENIZER_CONFIG, &json!({"model_input_names": ["input_ids"]}));
    // with two equal embeddings, types have no effect
    let with_one_type = copy("bert").edit_tensors(WEIGHTS, |tensors| {
        let types = &mut tensors.get_mut("bert.embeddings.token_type_embeddings.weight").unwrap().data;
        let row_bytes = types.len() / 2;
        types.copy_within(..row_bytes, row_bytes);
    });

    let scores = [without_types.path(), with_one_type.path(), &checkpoint("bert")];
    let [without_types, with_one_type, with_types] = scores.map(|model| score(model, &PAIR, &row).all_scores());
    assert_eq!(without_types, with_one_type);
    assert_ne!(without_types, with_types);
}

/// Checks the error of a dtype of 16 bits, and its bits in any batch. Returns the scores.
fn check_rounded(name: &str, dtype: &str, tolerance: f64) -> Vec<f32> {
    let flags = ["--dtype", dtype];
    let rows = whole_rows(name);
    let input = jsonl(rows.iter().map(|expected| expected.row.clone()));
    let scores = score(&checkpoint(name), &flags, &input).all_scores();

    for (found, expected) in scores.iter().zip(&rows) {
        assert!((f64::from(*found) - expected.logits[0]).abs() < tolerance, "{found}, expected {:?}", expected.logits);
    }
    assert_ne!(scores, score(&checkpoint(name), &[], &input).all_scores());
    assert_eq!(scores[3..4], score(&checkpoint(name), &flags, jsonl([rows[3].row.clone()])).all_scores());
    assert_ne!(copy(name).inspect(&flags)["fingerprint"], copy(name).inspect(&[])["fingerprint"]);
    scores
}

#[test]
fn int16_is_close_to_transformers_and_has_the_same_bits_in_any_batch() {
    for name in ["roberta", "deberta-v2", "deberta-v3"] {
        assert_eq!(check_rounded(name, "int16", 5e-4), check_rounded(name, "int16-full", 5e-4));
    }
}

#[test]
fn bf16_is_close_to_transformers_and_has_the_same_bits_in_any_batch() {
    check_rounded("roberta", "bf16", 0.03);
    // rounding this model's weights alone moves these scores by up to 0.027, and transformers in bf16 errs by 0.04
    check_rounded("deberta-v3", "bf16", 0.06);
}

/// Replaces the tokenizer.json of a model by `vocab.json` and `merges.txt`, with this start and these ends of lines.
fn with_byte_pairs(model: ModelFolder, start: &str, line_end: &str) -> ModelFolder {
    let tokenizer: Value =
        serde_json::from_slice(&std::fs::read(model.path().join("tokenizer.json")).unwrap()).unwrap();
    let merges: Vec<[String; 2]> = serde_json::from_value(tokenizer["model"]["merges"].clone()).unwrap();
    let lines = String::from_iter(merges.iter().map(|merge| merge.join(" ") + line_end));
    model
        .remove("tokenizer.json")
        .write("vocab.json", format!("{start}{}", tokenizer["model"]["vocab"]))
        .write("merges.txt", format!("{start}#version: 0.2{line_end}{lines}"))
}

#[test]
fn only_roberta_is_tokenized_from_its_vocabulary_and_merges() {
    let rows = whole_rows("roberta");
    for (start, line_end) in [("", "\n"), ("\u{feff}", "\r\n")] {
        let model = with_byte_pairs(copy("roberta"), start, line_end);
        let tokens = inspect_rows(model.path(), &[], rows.iter().map(|expected| expected.row.clone()));
        let found = Vec::from_iter(tokens.iter().map(|tokens| tokens["input_ids"].clone()));
        assert_eq!(found, Vec::from_iter(rows.iter().map(|expected| json!(expected.input_ids))));
    }

    let whole = with_byte_pairs(copy("roberta"), "", "\n");
    let fingerprint = whole.inspect(&[])["fingerprint"].clone();
    let without_merges = whole.write("merges.txt", "");
    assert_ne!(without_merges.inspect(&[])["fingerprint"], fingerprint);
    without_merges.write("merges.txt", "#version: 0.2\nno such").check_refused(&[], &["line 2 of merges.txt"]);

    let qwen = with_byte_pairs(ModelFolder::copy_golden("qwen3"), "", "\n");
    qwen.check_refused(&[], &["no tokenizer.json", "save_pretrained"]);
}

#[test]
fn norms_may_have_the_names_of_tensorflow() {
    let rename = |name: &str| name.replace("Norm.weight", "Norm.gamma").replace("Norm.bias", "Norm.beta");
    for name in ["bert", "deberta-v3"] {
        assert_eq!(copy(name).rename_tensors(WEIGHTS, rename).score(&PAIR), copy(name).score(&PAIR));
    }
}

#[test]
fn a_chat_template_writes_a_single_text() {
    let expected = whole_rows("bert").pop().unwrap();
    let (prompt, response) = expected.row["text"].as_str().unwrap().split_at(9);

    for (start, end) in [("", ""), ("[CLS]", "[SEP]")] {
        let template = [start, "{% for message in messages %}{{ message.content }}{% endfor %}", end].concat();
        let model = copy("bert").write("chat_template.jinja", template);
        let scored = score(model.path(), &[], jsonl([pair(prompt, response)]));
        check_score(scored.all_scores()[0], expected.logits[1]);
        assert!(scored.call.stderr.contains("single text"), "{}", scored.call.stderr);
    }
}

#[test]
fn a_conversation_that_a_pair_cannot_express_fails_alone() {
    let call = json!({"role": "assistant", "content": "", "tool_calls": [{"function": {"name": "f"}}]});
    let cases = [
        (pair("one [SEP] two", "three"), "separator token"),
        (json!({"text": "one [SEP] two"}), "separator token"),
        (json!({"messages": [{"role": "assistant", "content": "one"}]}), "the prompt is empty"),
        (json!({"messages": [{"role": "user", "content": "one"}, call]}), "leave out tool calls"),
        (json!({"prompt": "one", "responses": ["two"], "tools": [{"name": "f"}]}), "does not read tools"),
        (json!({"text": "one two", "step_positions": [1]}), "scores of steps"),
        (pair("one", &"two ".repeat(600)), "exceed the limit of 512"),
    ];

    let rows = cases.iter().map(|(row, _)| row.clone()).chain([pair("one", "two")]);
    let scored = score(&checkpoint("bert"), &PAIR, jsonl(rows));
    for ((_, words), line) in cases.iter().zip(&scored.lines) {
        assert!(line.to_string().contains(words), "{words:?} is not in {line}");
    }
    assert_eq!(scored.scores().iter().position(Option::is_some), Some(cases.len()));

    let strict =
        inspect_rows(&checkpoint("bert"), &[PAIR[0], PAIR[1], "--strict-special-tokens"], [cases[0].0.clone()]);
    let separators = strict[0]["tokens"].as_array().unwrap().iter().filter(|token| *token == "[SEP]");
    assert_eq!(separators.count(), 2, "{strict:?}");
}

#[test]
fn settings_that_are_not_implemented_are_refused_by_name() {
    let cases = [
        ("bert", json!({"position_embedding_type": "relative_key"})),
        ("bert", json!({"is_decoder": true})),
        ("bert", json!({"hidden_act": "swish"})),
        ("bert", json!({"type_vocab_size": 1})),
        ("bert", json!({"num_attention_heads": 3})),
        ("bert", json!({"architectures": ["BertForMaskedLM"]})),
        ("bert", json!({"model_type": "modernbert"})),
        ("roberta", json!({"add_cross_attention": true})),
        ("roberta", json!({"pad_token_id": null})),
        ("roberta", json!({"id2label": null})),
        ("deberta-v3", json!({"conv_kernel_size": 3})),
        ("deberta-v3", json!({"embedding_size": 8})),
        ("deberta-v3", json!({"attention_head_size": 4})),
        ("deberta-v3", json!({"pooler_hidden_act": "tanh"})),
        ("deberta-v3", json!({"pos_att_type": ["p2p"]})),
        ("deberta-v3", json!({"position_buckets": 1})),
        ("deberta-v3", json!({"norm_rel_ebd": "batch_norm"})),
    ];
    for (name, fields) in cases {
        let field = fields.as_object().unwrap().keys().next().unwrap();
        copy(name).set(CONFIG, &fields).check_refused(&[], &[CONFIG, field]);
    }
}

#[test]
fn choices_and_files_that_an_encoder_model_cannot_use_are_refused() {
    let model = copy("bert");
    let adapter = golden("adapters/qwen3-lora");
    model.check_refused(&["--tensor-parallel", "2"], &["one rank"]);
    model.check_refused(&["--output-kind", "features"], &["scores only"]);
    model.check_refused(&["--reward-head", "linear"], &["one head"]);
    model.check_refused(&["--adapter", adapter.to_str().unwrap()], &["no adapters"]);
    model.check_refused(&["--device", "cuda"], &["CPUs only"]);

    let on_gpu = assay(&["inspect", "--model", model.path_str(), "--device", "cuda"], b"");
    assert!(on_gpu.stderr.contains("CPUs only"), "{}", on_gpu.stderr);
    let decoder = golden("qwen3");
    let line = format!("plan --model {} --beside {} --gpu h100", decoder.display(), model.path_str());
    let planned = assay(&line.split(' ').collect::<Vec<_>>(), b"");
    assert!(planned.stderr.contains("CPUs only"), "{}", planned.stderr);

    let head = "classifier.weight";
    copy("bert").edit_tensors(WEIGHTS, |tensors| drop(tensors.remove(head))).check_refused(&[], &[head]);
    let not_finite = copy("deberta-v3").edit_tensors(WEIGHTS, |tensors| tensors.get_mut(head).unwrap().data.fill(0xff));
    not_finite.check_refused(&[], &[head]);
    let no_pairs = copy("bert").set("tokenizer.json", &json!({"post_processor": null}));
    no_pairs.check_refused(&[], &["tokenizer.json", "post-processor"]);
}

#[test]
fn an_architecture_that_is_not_served_is_named_before_a_missing_file() {
    let config = json!({"model_type": "modernbert", "architectures": ["ModernBertForSequenceClassification"]});
    for file in ["tokenizer.json", WEIGHTS] {
        copy("bert").set(CONFIG, &config).remove(file).check_refused(&[], &["modernbert", "implemented"]);
        copy("bert").remove(file).check_refused(&[], &["has no", file]);
    }
}

#[test]
fn only_deberta_without_absolute_positions_reads_more_tokens_on_request() {
    let row = jsonl([json!({"text": format!("What is it?{}", "It is a thing. ".repeat(45))})]);
    let longer = ["--max-length", "2048"];

    // the logit of transformers for these 549 tokens
    check_score(score(&checkpoint("deberta-v3"), &longer, &row).all_scores()[0], -1.198_333);
    assert_eq!(score(&checkpoint("deberta-v3"), &[], &row).scores(), [None]);
    copy("deberta-v3").check_refused(&["--max-length", "4097"], &["limit of 4096"]);
    copy("deberta-v2").check_refused(&longer, &["limit of 512"]);
}

#[test]
fn the_routes_of_other_servers_give_a_label_its_own_name_and_probability() {
    let expected = whole_rows("bert").swap_remove(0);
    let body = json!({"inputs": [expected.row["prompt"], expected.row["responses"][0]], "raw_scores": false});
    let odds = expected.logits[2].exp();
    let softmax = odds / expected.logits.iter().map(|logit| logit.exp()).sum::<f64>();
    let labels = json!({"0": "bad", "1": "fair", "2": "good"});

    for (problem_type, probability) in [(None, softmax), (Some("multi_label_classification"), odds / (1.0 + odds))] {
        let model = copy("bert").set(CONFIG, &json!({"id2label": labels, "problem_type": problem_type}));
        let up = UpServer::start(model.path(), &["--score-label", "good"]);

        let predicted = post(&up.endpoint, "/tei/predict", &body).1;
        assert_eq!(predicted[0]["label"], "good", "{predicted}");
        check_score(predicted[0]["score"].as_f64().unwrap() as f32, probability);
        assert_eq!(post(&up.endpoint, "/classify", &json!({"input": "a"})).1["data"][0]["label"], "good");
        let info = get(&up.endpoint, "/info", &up.endpoint).1;
        assert!(info.contains(&labels.to_string()), "{info}");
    }
}

#[test]
fn the_only_model_answers_to_its_path_and_to_default() {
    let model = copy("bert");
    let up = UpServer::start(model.path(), &[]);

    let status = |name| post(&up.endpoint, "/classify", &json!({"model": name, "input": "a"})).0;
    assert_eq!([model.path_str(), "default", "another"].map(status), [200, 200, 404]);
    assert!(!get(&up.endpoint, "/v1/models", &up.endpoint).1.contains(model.path_str()));
}
