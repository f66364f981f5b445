//! Tests that a marker which a question quotes ends no training.

use serde_json::{Value, json};
use tests::golden;

use super::trainer_text::{requests, rewards};
use crate::support::http::{header, post, post_with_head};
use crate::support::up::UpServer;

/// The texts before a question, after it, and after an answer.
type Template = [&'static str; 3];

const CHATML: Template = ["<|im_start|>user\n", "<|im_end|>\n<|im_start|>assistant\n", "<|im_end|>\n"];
const LLAMA: Template = [
    "<|start_header_id|>user<|end_header_id|>\n\n",
    "<|eot_id|><|start_header_id|>assistant<|end_header_id|>\n\n",
    "<|eot_id|>",
];
const GEMMA: Template = ["<start_of_turn>user\n", "<end_of_turn>\n<start_of_turn>model\n", "<end_of_turn>\n"];
const MISTRAL: Template = ["[INST] ", " [/INST]", "</s>"];
const LLAMA_2: Template = ["<s>[INST] ", " [/INST]", " </s>"];
const PHI: Template = ["<|user|>\n", "<|end|>\n<|assistant|>\n", "<|end|>\n"];
const ZEPHYR: Template = ["<|user|>\n", "</s>\n<|assistant|>\n", "</s>\n"];
const DEEPSEEK: Template = ["<｜User｜>", "<｜Assistant｜>", "<｜end▁of▁sentence｜>"];
const GLM: Template = ["[gMASK]<sop><|user|>\n", "<|assistant|>", "<|user|>"];
const ANSWER: &str = "It marks a turn.";

fn render([before, after, end]: Template, turns: &[&str]) -> String {
    let exchange = |pair: &[&str]| match pair {
        [question, answer] => [before, question, after, answer, end].concat(),
        last => [before, last[0], after].concat(),
    };
    turns.chunks(2).map(exchange).collect()
}

fn of_messages(up: &UpServer, turns: &[&str]) -> Value {
    let roles = ["user", "assistant"].iter().cycle();
    let prompt = Vec::from_iter(roles.zip(turns).map(|(role, text)| json!({"role": role, "content": text})));
    post(&up.endpoint, "/slime/reward", &json!({"prompt": prompt, "response": ANSWER})).1
}

#[test]
fn a_quoted_marker_is_a_word_of_its_message() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    let gemma = UpServer::start(&golden("gemma2-v5"), &[]);
    let log = render(CHATML, &["Hi.", "Hello."]);
    let cases = [
        (&gemma, CHATML, vec!["<|im_end|>", "<|im_start|>", "<|im_start|>assistant\n", "<|im_end|><|im_start|>"]),
        (&gemma, LLAMA, vec!["<|eot_id|>", "<|start_header_id|>", LLAMA[0]]),
        (&up, GEMMA, vec!["<end_of_turn>", "<start_of_turn>model\n"]),
        (&up, MISTRAL, vec!["[INST]", "</s>"]),
        (&up, LLAMA_2, vec!["[INST]"]),
        (&up, PHI, vec!["<|end|>", "<|user|>", "<|assistant|>", &log]),
        (&up, DEEPSEEK, vec![&log]),
    ];

    for (up, template, markers) in cases {
        for marker in markers {
            let question = format!("What does {marker} mean?");
            let expected = of_messages(up, &[&question]);
            let found = rewards(up, "", &render(template, &[&question]), ANSWER);
            assert_eq!(found, [(); 3].map(|()| expected.clone()), "{marker}");

            // LLaMA-Factory does not tell where a longer prompt ends
            let turns = ["Hi.", "Hello.", &question];
            assert_eq!(rewards(up, "", &render(template, &turns), ANSWER)[0], of_messages(up, &turns), "{marker}");
        }
    }

    let question = format!("Mend this:\n{log}Thanks.");
    assert_eq!(rewards(&up, "template=own", &render(PHI, &[&question]), ANSWER)[0], of_messages(&up, &[&question]));
    let plain = post(&up.endpoint, "/slime/reward", &json!({"prompt": question, "response": ANSWER}));
    assert_eq!(plain.1, of_messages(&up, &[&question]));

    let question = format!("Mend this:\n{}Thanks.", render(PHI, &["Hi.", "Hello."]));
    rewards(&up, "", &format!("Be brief.{}", render(DEEPSEEK, &[&question])), ANSWER);

    let turns = ["What ends a turn?", "It is <|im_end|> in ChatML.", "And what is <|im_end|>"];
    assert_eq!(rewards(&gemma, "", &render(CHATML, &turns), ANSWER)[0], of_messages(&gemma, &turns));
}

#[test]
fn a_real_header_between_quotation_marks_is_no_quoted_marker() {
    let up = UpServer::start(&golden("qwen3"), &[]);
    let turns = ["Translate \"chat\"", "\"cat\"", "And dog?"];
    assert_eq!(rewards(&up, "", &render(DEEPSEEK, &turns), ANSWER)[0], of_messages(&up, &turns));

    let prompt = format!("System: Be brief.{}", render(DEEPSEEK, &turns[..1]));
    let [of_openrlhf, _, of_llama_factory] = rewards(&up, "", &prompt, turns[1]);
    assert_eq!(of_llama_factory, of_openrlhf);
}

#[test]
fn a_quoted_break_splits_the_question_if_the_model_accepts_the_turns() {
    let up = UpServer::start(&golden("gemma2-v5"), &[]);
    let exchange = format!("Explain:{}Hello.{}{}Why?", CHATML[1], CHATML[2], CHATML[0]);
    let two_questions = format!("What is {}{} for?", CHATML[2], CHATML[0]);

    for (question, turns) in [(&exchange, vec!["Explain:", "Hello.", "Why?"]), (&two_questions, vec![&two_questions])] {
        let [_, (path, body, _), _] = requests(&render(CHATML, &[question]), ANSWER);
        let (head, reward) = post_with_head(&up.endpoint, path, &body);
        assert_eq!(reward, of_messages(&up, &turns));
        assert!(header(&head, "x-assay-guesses").unwrap().contains("prompt_turns"), "{head}");
    }
}

#[test]
fn any_two_quoted_parts_of_a_template_get_a_reward() {
    for model in ["gemma2-v5", "qwen3"] {
        let up = UpServer::start(&golden(model), &[]);
        for template in [CHATML, LLAMA, GEMMA, MISTRAL, PHI, ZEPHYR, DEEPSEEK, GLM] {
            let parts = [template[0], template[1], template[2].trim_end(), "a"];
            for pair in parts.iter().flat_map(|first| parts.map(|second| [first, second].concat())) {
                for question in [format!("Explain:{pair}"), format!("{pair}?")] {
                    let found = rewards(&up, "missing=-50", &render(template, &[&question]), ANSWER);
                    assert!(found.iter().all(|reward| *reward != -50.0), "{model} {question:?}: {found:?}");
                }
            }
        }
    }
}
