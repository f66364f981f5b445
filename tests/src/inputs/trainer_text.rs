//! Tests the texts of OpenRLHF, slime and LLaMA-Factory, under default settings.

use std::fs;
use std::time::Duration;

use serde_json::{Value, json};
use tests::{golden, repo_root};

use crate::support::assay::assay;
use crate::support::folder::ModelFolder;
use crate::support::http::{header, post, post_with_head};
use crate::support::up::UpServer;

pub(super) const CHATML: &str = "<|im_start|>user\nWhat is 12 - 4?<|im_end|>\n<|im_start|>assistant\n";
pub(super) const SYSTEM: &str = "<|im_start|>system\nBe brief.<|im_end|>\n";
pub(super) const TOOLS: &str =
    "\n\n# Tools\n\n<tools>\n{\"type\": \"function\", \"function\": {\"name\": \"less\"}}\n</tools>";
const GEMMA: &str = "<start_of_turn>user\nWhat is 12 - 4?<end_of_turn>\n<start_of_turn>model\n";

/// The words with which a question is long enough for `cutoff_len` to cut it.
pub(super) fn long_words() -> String {
    " and 5 more".repeat(30)
}

/// Returns the path, the body and the place of the reward for OpenRLHF, slime and LLaMA-Factory.
pub(super) fn requests(prompt: &str, response: &str) -> [(&'static str, Value, &'static str); 3] {
    let text = format!("{prompt}{response}");
    [
        ("/get_reward", json!({"query": [text], "prompts": [prompt]}), "/rewards/0"),
        ("/slime/reward", json!({"prompt": prompt, "response": response}), ""),
        ("/v1/score/evaluation", json!({"messages": [text]}), "/scores/0"),
    ]
}

pub(super) fn rewards(up: &UpServer, query: &str, prompt: &str, response: &str) -> [Value; 3] {
    requests(prompt, response).map(|(path, body, pointer)| {
        let (status, answer) = post(&up.endpoint, &format!("{path}?{query}"), &body);
        assert_eq!(status, 200, "{path} {body}: {answer}");
        answer.pointer(pointer).unwrap().clone()
    })
}

pub(super) fn of_messages(up: &UpServer, response: &str) -> [Value; 3] {
    let (_, reward) = post(&up.endpoint, "/slime/reward", &json!({"prompt": "What is 12 - 4?", "response": response}));
    [reward.clone(), reward.clone(), reward]
}

#[test]
fn a_foreign_text_gets_the_score_of_its_messages_with_the_response_as_one_turn() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let episode = "16.<|im_end|>\n<|im_start|>user\nAgain?<|im_end|>\n<|im_start|>assistant\n8.";
    for response in ["It is 8.", episode, "16.<end_of_turn>\n<start_of_turn>model\n8."] {
        assert_eq!(rewards(&up, "", CHATML, &format!("{response}<|im_end|>")), of_messages(&up, response));
    }

    assert_ne!(rewards(&up, "template=given", CHATML, "It is 8.<|im_end|>"), of_messages(&up, "It is 8."));
    let (head, _) = post_with_head(&up.endpoint, "/get_reward", &json!({"query": [format!("{CHATML}It is 8.")]}));
    assert_eq!(
        (header(&head, "x-assay-template"), header(&head, "x-assay-guesses")),
        (Some("own"), Some("prompt_turns"))
    );
}

#[test]
fn a_text_in_the_own_template_gets_its_ending() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    for end in ["", "<end_of_turn>", "<end_of_turn>\n", " \n<end_of_turn>\n<eos>", "<eos><pad>"] {
        assert_eq!(rewards(&up, "", GEMMA, &format!("It is 8.{end}")), of_messages(&up, "It is 8."), "{end:?}");
    }
    assert_ne!(rewards(&up, "template=given", GEMMA, "It is 8.<end_of_turn>"), of_messages(&up, "It is 8."));

    assert_eq!(rewards(&up, "", GEMMA.trim_end(), "\nIt is 8."), of_messages(&up, "It is 8."));

    let with_preamble = format!("<bos>Be brief.\n\n{GEMMA}");
    for prompt in [&with_preamble[..], &with_preamble[5..]] {
        assert_eq!(rewards(&up, "", prompt, "8"), rewards(&up, "template=given", prompt, "8<end_of_turn>\n"));
    }

    // OpenRLHF cuts the start of a long prompt
    let cut = json!({"query": [format!("{}It is 8.", &GEMMA[25..])], "prompts": [GEMMA]});
    assert_eq!(post(&up.endpoint, "/get_reward", &cut).1["rewards"][0], of_messages(&up, "It is 8.")[0]);
}

#[test]
fn a_text_in_the_own_template_keeps_its_tokens_and_guesses() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    let prompt = format!("<|im_start|>system\nYou are a helpful assistant.{TOOLS}<|im_end|>\n{CHATML}");
    let call = "<tool_call>{}</tool_call><|im_end|>\n<|im_start|>user\n8<|im_end|>\n<|im_start|>assistant\n";
    for response in ["<think>Hm.</think> 8", "<think>\nHm, so", &format!("{call}<think>\nHm.\n</think>\n\n8")] {
        let ended = format!("{response}<|im_end|>\n");
        assert_eq!(rewards(&up, "", &prompt, response), rewards(&up, "template=given", &prompt, &ended));
    }

    assert_eq!(rewards(&up, "", CHATML, "\n8"), of_messages(&up, "\n8"));

    let episode = json!({"prompt": prompt, "response": format!("{call}8")});
    let (head, _) = post_with_head(&up.endpoint, "/slime/reward", &episode);
    assert_eq!(
        (header(&head, "x-assay-template"), header(&head, "x-assay-guesses")),
        (Some("given"), Some("control_token"))
    );
}

#[test]
fn dropped_reasoning_takes_no_turn_of_a_user_or_tool_with_it() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    let episode = |answer: &str, reply: &str| {
        format!("{answer}<|im_end|>\n<|im_start|>user\n{reply}<|im_end|>\n<|im_start|>assistant\n8")
    };
    for (answer, kept, reply) in [("<think>Hm.</think>16", "16", "Omit </think>."), ("<think>Hm", "", "Error!")] {
        let dropped = rewards(&up, "reasoning=drop", CHATML, &episode(answer, reply));
        assert_eq!(dropped, rewards(&up, "", CHATML, &episode(kept, reply)), "{answer}");
    }
}

#[test]
fn an_own_prompt_may_end_in_the_result_of_a_tool() {
    let up = UpServer::start(&golden("mistral"), &[]);
    let prompt = "[INST] What is 12 - 4? [/INST][TOOL_CALLS] []</s>[TOOL_RESULTS] 8[/TOOL_RESULTS]";
    assert_eq!(rewards(&up, "", prompt, " It is 8."), rewards(&up, "template=given", prompt, " It is 8.</s>"));
}

#[test]
fn an_own_template_needs_no_parser() {
    let beaver = repo_root().join("docs/templates/beaver.jinja");
    let up = UpServer::start(&golden("llama-sharded"), &["--chat-template", beaver.to_str().unwrap()]);
    let prompt = "BEGINNING OF CONVERSATION: USER: What is 12 - 4? ASSISTANT:";
    for response in ["It is 8.", "It is 8.<|eot_id|>"] {
        assert_eq!(rewards(&up, "", prompt, response), of_messages(&up, "It is 8."));
    }
    assert_eq!(rewards(&up, "reasoning=drop", prompt, "<think>Hm.</think>It is 8."), of_messages(&up, "It is 8."));

    let quoted = format!("Explain this: {prompt} 8");
    let [_, (path, body, _), _] = requests(&quoted, "No.");
    let messages = json!({"prompt": [{"role": "user", "content": quoted}], "response": "No."});
    assert_eq!(post(&up.endpoint, path, &body), post(&up.endpoint, path, &messages));

    let cut = json!({"messages": [format!("BEGINNING OF CONVERSATION: USER: What is 4{}", long_words())]});
    assert_eq!(post(&up.endpoint, "/v1/score/evaluation?missing=-50", &cut).1["scores"][0], -50.0);
}

#[test]
fn a_completed_text_gets_no_end_token_that_its_messages_lack() {
    let model = ModelFolder::copy_golden("gemma2-v5");
    let mut tokenizer: Value = fs::read_to_string(model.path().join("tokenizer.json")).unwrap().parse().unwrap();
    let processor = &mut tokenizer["post_processor"];
    processor["single"].as_array_mut().unwrap().push(json!({"SpecialToken": {"id": "<eos>", "type_id": 0}}));
    processor["special_tokens"]["<eos>"] = json!({"id": "<eos>", "ids": [1], "tokens": ["<eos>"]});
    let model = model.write("tokenizer.json", tokenizer.to_string());

    let up = UpServer::start(model.path(), &[]);
    assert_eq!(rewards(&up, "", GEMMA, "It is 8."), of_messages(&up, "It is 8."));
    assert_ne!(rewards(&up, "template=given", GEMMA, "It is 8.<end_of_turn>\n"), of_messages(&up, "It is 8."));
}

#[test]
fn tools_are_no_error_if_a_setting_has_decided() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let prompt = format!("<|im_start|>system\nBe brief.{TOOLS}<|im_end|>\n{CHATML}");
    assert_eq!(rewards(&up, "system_message=drop", &prompt, "8"), of_messages(&up, "8"));
    assert_ne!(rewards(&up, "system_message=join&template=own", &prompt, "8"), of_messages(&up, "8"));
}

#[test]
fn a_plain_prompt_is_one_message_whatever_the_response_is() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    for response in ["It is 8.<|endoftext|>", "8<|im_start|>assistant\n8", &format!("{GEMMA}8"), "<|start|>assistant"] {
        let [(path, body, pointer), ..] = requests("What is 12 - 4?", response);
        assert_eq!(post(&up.endpoint, path, &body).1.pointer(pointer), Some(&of_messages(&up, response)[0]));
    }

    let quoted = format!("Explain this: {CHATML}8<|im_end|> and {GEMMA}8<end_of_turn>");
    let (head, _) = post_with_head(&up.endpoint, "/slime/reward", &json!({"prompt": quoted, "response": "No."}));
    assert_eq!(header(&head, "x-assay-guesses"), Some("prompt_text"));

    let (status, answer) = post(&up.endpoint, "/v1/score/evaluation", &json!({"messages": ["What is 12 - 4? 8"]}));
    assert!(status == 400 && answer.to_string().contains("add template=given"), "{answer}");
}

#[test]
fn a_prompt_that_llama_factory_has_cut_is_no_error() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let cuts =
        [(&CHATML[..24], Some("foreign_template")), (&SYSTEM[..22], Some("foreign_template")), (&GEMMA[..27], None)];
    for (prompt, guess) in cuts {
        let body = json!({"messages": [format!("{prompt}{}?<think><|im_start|>x<|im_end|>", long_words())]});
        let ask = |query: &str| post_with_head(&up.endpoint, &format!("/v1/score/evaluation?{query}"), &body);

        let (head, answer) = ask("");
        assert_eq!(answer["scores"], ask("template=given").1["scores"]);
        assert_eq!(header(&head, "x-assay-guesses"), guess);
        assert_eq!(ask("missing=-50&reasoning=drop").1["scores"], json!([-50.0]));
    }

    for (prompt, header) in [(&CHATML[..24], "<|im_start|>assistant"), (&GEMMA[..27], "<start_of_turn>model")] {
        let body = json!({"messages": [format!("{prompt}{}?\n{header}\n8", long_words())]});
        assert_eq!(post(&up.endpoint, "/v1/score/evaluation?missing=-50", &body).1["scores"], json!([-50.0]));
    }
}

#[test]
fn a_cut_prompt_in_a_declared_format_gets_the_fallback_reward() {
    let up = UpServer::start(&golden("gemma2-v5"), &["--missing=-50"]);
    let ask = |format: &str, text: String| {
        post(&up.endpoint, &format!("/v1/score/evaluation?policy_format={format}"), &json!({"messages": [text]}))
    };
    for (format, start) in [("chatml", &CHATML[..24]), ("plain", "Do it.\n\n### Instruction:\nWhat is 4")] {
        assert_eq!(ask(format, format!("{start}{}", long_words())).1["scores"], json!([-50.0]));
        assert_eq!(ask(format, start.to_owned()).0, 400);
        assert_eq!(ask("gemma", format!("{start}{}", long_words())).0, 400);
    }
}

#[test]
fn a_run_of_only_cut_prompts_gets_a_warning() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let has_warning = || assay(&["status", "--endpoint", &up.endpoint], b"").stdout.contains("chat template");
    let falcon = format!("User: What is 4{}?\nFalcon: 8", long_words());
    let warns = |run: &str, text: &str, count: usize| {
        let path = format!("/v1/score/evaluation?missing=-50&run={run}");
        let (head, answer) = post_with_head(&up.endpoint, &path, &json!({"messages": vec![text; count]}));
        assert_eq!(answer["scores"][0] == -50.0, text == falcon);
        head.contains("does not know the trainer's chat template")
    };

    assert!(!warns("mixed", &falcon, 31) && !warns("mixed", &format!("{CHATML}8"), 1) && !warns("mixed", &falcon, 31));
    assert!(!warns("falcon", &falcon, 31) && !has_warning());
    assert!(warns("falcon", &falcon, 1) && has_warning());
}

#[test]
fn an_own_prompt_may_stop_before_the_header_of_the_answer() {
    let template = "{% for it in messages %}<|{{ it.role }}|><|text|>{{ it.content }}<|end|>{% endfor %}\
                    {% if add_generation_prompt %}<|assistant|>{% endif %}";
    let model = ModelFolder::copy_golden("qwen3").write("chat_template.jinja", template);
    let up = UpServer::start(model.path(), &[]);
    let prompt = "<|user|><|text|>What is 12 - 4?<|end|><|assistant|>";
    for response in ["<|text|>It is 8.", "<|text|>It is 8.<|end|>"] {
        assert_eq!(rewards(&up, "", prompt, response), of_messages(&up, "It is 8."));
    }

    let reasoned = "<|thought|>Hm.<|end|><|assistant|><|text|>It is 8.<|end|>";
    assert_eq!(rewards(&up, "", prompt, reasoned), rewards(&up, "template=given", prompt, reasoned));
    assert_eq!(rewards(&up, "reasoning=drop", prompt, reasoned), of_messages(&up, "It is 8."));
    assert_eq!(rewards(&up, "missing=-50", prompt, "<|thought|>Hm, so"), [-50.0; 3]);

    let unanswered = json!({"messages": vec![format!("{prompt}8"); 32]});
    let (head, _) = post_with_head(&up.endpoint, "/v1/score/evaluation?missing=-50&reasoning=drop", &unanswered);
    assert!(head.contains("have no header of the assistant"), "{head}");
}

#[test]
fn the_bos_and_the_eos_of_a_policy_do_not_stay_as_text() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    for bos in ["<s>", "<|startoftext|>", "<|endoftext|>"] {
        let prompt = format!("{bos}{CHATML}");
        assert_eq!(rewards(&up, "", &prompt, "It is 8."), of_messages(&up, "It is 8."), "{bos}");
        assert_ne!(rewards(&up, "template=given", &prompt, "8"), rewards(&up, "template=given", CHATML, "8"));
    }
    assert_ne!(rewards(&up, "", &CHATML.replace("What", "<s>What"), "8"), of_messages(&up, "8"));

    for (bos, eos) in [("<s>", "</s>"), ("", "<|im_end|>"), ("<|begin_of_text|>", "<|end_of_text|>")] {
        let prompt = format!("{bos}Human: What is 12 - 4?{eos}\nAssistant:");
        assert_eq!(rewards(&up, "", &prompt, &format!("It is 8.{eos}")), of_messages(&up, "It is 8."), "{eos}");
        let with_system = prompt.replace("Human", &format!("System: Be brief.{eos}\nHuman"));
        assert_eq!(rewards(&up, "", &with_system, "8"), rewards(&up, "", &format!("{SYSTEM}{CHATML}"), "8"), "{eos}");
        assert_ne!(rewards(&up, "", &prompt.replace("What", &format!("What{eos}")), "8"), of_messages(&up, "8"));
    }
}

#[test]
fn a_model_without_a_template_scores_a_text_that_it_cannot_read_as_messages() {
    let up = UpServer::start(&golden("encoders/bert"), &[]);
    assert_eq!(rewards(&up, "", CHATML, "8."), rewards(&up, "template=given", CHATML, "8."));
}

#[test]
fn markers_that_the_template_builds_from_roles_are_not_foreign() {
    let template = "{% for it in messages %}{{ '<|' + it.role + '|>\n' + it.content + eos_token + '\n' }}{% endfor %}";
    let model = ModelFolder::copy_golden("gemma2-v5").write("chat_template.jinja", template);
    let up = UpServer::start(model.path(), &[]);

    let (head, _) =
        post_with_head(&up.endpoint, "/get_reward", &json!({"query": ["<|user|>\nHi<eos>\n<|assistant|>\n8"]}));
    assert_eq!((header(&head, "x-assay-template"), header(&head, "x-assay-warning")), (Some("given"), None));
}

#[test]
fn the_log_and_the_status_have_the_error_that_a_trainer_hides() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let status = || assay(&["status", "--endpoint", &up.endpoint], b"").stdout;
    let with_system = json!({"messages": [{"role": "system", "content": "a"}, {"role": "assistant", "content": "a"}]});
    assert_eq!(post(&up.endpoint, "/classify", &with_system).0, 400);
    assert!(!status().contains("WARNING"));

    for (prompt, words) in
        [(format!("{SYSTEM}{CHATML}"), "set system_message"), ("Why?".to_owned(), "add template=given")]
    {
        assert_eq!(post(&up.endpoint, "/v1/score/evaluation", &json!({"messages": [prompt]})).0, 400);
        assert!(status().lines().any(|line| line.starts_with("WARNING") && line.contains(words)), "{}", status());
        while !up.log.recv_timeout(Duration::from_secs(60)).unwrap().contains(words) {}
    }
}
