//! Tests a trainer's text in another template than the reward model's, under default settings.

use serde_json::{Value, json};
use tests::golden;

use crate::support::folder::ModelFolder;
use crate::support::http::{header, post, post_with_head};
use crate::support::up::UpServer;

const CHATML: &str = "<|im_start|>user\nWhat is 12 - 4?<|im_end|>\n<|im_start|>assistant\n";
const SYSTEM: &str = "<|im_start|>system\nBe brief.<|im_end|>\n";
const GEMMA: &str = "<start_of_turn>user\nWhat is 12 - 4?<end_of_turn>\n<start_of_turn>model\n";

/// Returns the rewards of OpenRLHF, slime and LLaMA-Factory.
fn rewards(up: &UpServer, query: &str, prompt: &str, response: &str) -> [Value; 3] {
    let text = format!("{prompt}{response}");
    let requests = [
        ("/get_reward", json!({"query": [text], "prompts": [prompt]}), "/rewards/0"),
        ("/slime/reward", json!({"prompt": prompt, "response": response}), ""),
        ("/v1/score/evaluation", json!({"messages": [text]}), "/scores/0"),
    ];
    requests.map(|(path, body, pointer)| {
        let (status, answer) = post(&up.endpoint, &format!("{path}?{query}"), &body);
        assert_eq!(status, 200, "{path} {body}: {answer}");
        answer.pointer(pointer).unwrap().clone()
    })
}

fn of_messages(up: &UpServer, response: &str) -> [Value; 3] {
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
fn other_texts_are_scored_as_they_are() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    assert_eq!(rewards(&up, "", GEMMA, "It is 8."), rewards(&up, "template=given", GEMMA, "It is 8."));

    let ask = |query: &str, body: &Value| post_with_head(&up.endpoint, &format!("/get_reward?{query}"), body);
    let marker_in_response = json!({"query": ["Why? So.<|im_start|>assistant\n8."], "prompts": ["Why?"]});
    let unknown = "<|start|>user<|message|>Why?<|end|><|start|>assistant";
    let unknown_template = json!({"query": [format!("{unknown}<|message|>So.")], "prompts": [unknown]});
    let refused_role = json!({"query": [format!("{SYSTEM}{CHATML}It is 8.")]});
    assert_eq!(header(&ask("system_message=join", &refused_role).0, "x-assay-template"), Some("own"));

    for body in [marker_in_response, unknown_template, refused_role] {
        let (head, answer) = ask("", &body);
        assert_eq!(answer, ask("template=given", &body).1);
        assert!(header(&head, "x-assay-guesses").unwrap().ends_with("_template"), "{head}");
    }
}

#[test]
fn a_text_that_the_model_cannot_render_keeps_its_score() {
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
