//! Follows the advice of each refusal on the routes of OpenRLHF, slime and LLaMA-Factory.

use tests::golden;

use super::trainer_text::{CHATML, SYSTEM, TOOLS, long_words, of_messages, requests, rewards};
use crate::support::folder::ModelFolder;
use crate::support::http::post;
use crate::support::up::UpServer;

const NAME_THE_POLICY: &str = "name the policy";
const ALPACA: &str = "Complete the task.\n\n### Instruction:\nWhat is 12 - 4?\n\n### Response:\n";

/// Checks that the last `routes` of the three refuse a prompt with this advice.
fn check_advice(up: &UpServer, query: &str, prompt: &str, routes: usize, advice: &str) {
    for (path, body, _) in requests(prompt, "8").into_iter().rev().take(routes) {
        let (status, answer) = post(&up.endpoint, &format!("{path}?{query}"), &body);
        assert!(status == 400 && answer.to_string().contains(advice), "{body}: {answer}");
    }
}

/// Serves Gemma-2 for a policy with this template.
fn with_policy(template: &str) -> UpServer {
    let policy = ModelFolder::copy_golden("qwen3").write("chat_template.jinja", template);
    UpServer::start(&golden("gemma2-v5"), &["--policy", policy.path_str()])
}

/// Returns a template that writes `open role after_role content <|im_end|>`, after a start.
fn template(start: &str, open: &str, after_role: &str, [user, assistant]: [&str; 2]) -> String {
    let role = format!("{{{{ {{'user': '{user}', 'assistant': '{assistant}'}}.get(it.role, it.role) }}}}");
    format!(
        "{start}{{% for it in messages %}}{open}{role}{{{{ '{after_role}' + it.content }}}}<|im_end|>\n{{% endfor %}}\
         {{% if add_generation_prompt %}}{open}{assistant}{{{{ '{after_role}' }}}}{{% endif %}}"
    )
}

#[test]
fn an_unknown_template_is_read_with_its_policy_or_as_given() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let cases = [
        ("<|start|>", "<|message|>", ["user", "assistant"]),
        ("<|im_start|>", "<|im_sep|>", ["user", "assistant"]),
        ("<|im_start|>", "\n", ["question", "answer"]),
    ];
    for (open, after_role, [user, assistant]) in cases {
        let prompt = format!("{open}{user}{after_role}What is 12 - 4?<|im_end|>\n{open}{assistant}{after_role}");
        check_advice(&up, "missing=-50", &prompt, 3, NAME_THE_POLICY);
        let named = with_policy(&template("", open, after_role, [user, assistant]));
        assert_eq!(rewards(&named, "", &prompt, "8"), of_messages(&up, "8"));

        check_advice(&up, "", &prompt, 3, "add template=given");
        rewards(&up, "template=given", &prompt, "8");
    }
}

#[test]
fn a_short_text_without_a_known_header_is_no_cut_prompt() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let falcon = "User: What is 12 - 4?\nFalcon: ";
    check_advice(&up, "missing=-50", falcon, 1, NAME_THE_POLICY);

    let named = with_policy(
        "{% for it in messages %}{{ 'Falcon' if it.role == 'assistant' else it.role | capitalize }}: {{ it.content }}\n\
         {% endfor %}{% if add_generation_prompt %}Falcon: {% endif %}",
    );
    assert_eq!(rewards(&named, "", falcon, "8"), of_messages(&up, "8"));
}

#[test]
fn labelled_turns_are_read_with_the_plain_format() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let named = with_policy(&template("", "<|im_start|>", "\n", ["user", "assistant"]));
    let vicuna = "A user talks to an assistant.USER: What is 12 - 4? ASSISTANT:";

    for prompt in [ALPACA, vicuna] {
        check_advice(&up, "", prompt, 1, "add policy_format=plain");
        check_advice(&named, "", prompt, 1, "set policy_format to plain");
        check_advice(&up, "policy_format=plain", prompt, 3, "set system_message (--system-message) to drop");
        assert_eq!(rewards(&up, "policy_format=plain&system_message=drop", prompt, "8"), of_messages(&up, "8"));
    }
}

#[test]
fn a_system_prompt_is_removed_with_its_policy_or_joined() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let prompt = format!("{SYSTEM}{CHATML}");
    for query in ["missing=-50", "template=own", "policy_format=chatml"] {
        check_advice(&up, query, &prompt, 3, NAME_THE_POLICY);
    }

    let default = format!("{{% if messages[0].role != 'system' %}}{SYSTEM}{{% endif %}}");
    let named = with_policy(&template(&default, "<|im_start|>", "\n", ["user", "assistant"]));
    assert_eq!(rewards(&named, "", &prompt, "8"), of_messages(&up, "8"));
    assert_eq!(rewards(&up, "system_message=drop", &prompt, "8"), of_messages(&up, "8"));

    let joined = CHATML.replace("What", "Be brief.\n\nWhat");
    assert_eq!(rewards(&up, "system_message=join", &prompt, "8"), rewards(&up, "", &joined, "8"));
}

#[test]
fn tools_are_left_out_with_their_policy() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let prompt = format!("<|im_start|>system\n{}<|im_end|>\n{CHATML}", TOOLS.trim_start());
    check_advice(&up, "system_message=join", &prompt, 3, "does not read tools: name the policy");

    let tools = "{% if tools %}<|im_start|>system\n# Tools\n\n<tools>\n{% for tool in tools %}{{ tool | tojson }}\n\
                 {% endfor %}</tools><|im_end|>\n{% endif %}";
    let named = with_policy(&template(tools, "<|im_start|>", "\n", ["user", "assistant"]));
    assert_eq!(rewards(&named, "", &prompt, "8"), of_messages(&up, "8"));
}

#[test]
fn a_long_text_is_truncated_and_a_contradicting_address_is_shortened() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let prompt = CHATML.replace('?', &long_words());
    check_advice(&up, "max_length=40", &prompt, 3, "truncation");
    rewards(&up, "max_length=40&truncation=left", &prompt, "8");

    check_advice(&up, "policy_format=chatml&template=given", CHATML, 3, "template=given would bypass");
    assert_eq!(rewards(&up, "policy_format=chatml", CHATML, "8"), of_messages(&up, "8"));
}
