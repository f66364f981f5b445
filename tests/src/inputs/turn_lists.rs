//! Tests prompts that are JSON lists with a text for each turn, as in Chatbot Arena.

use serde_json::json;

use crate::support::workdir::Workdir;

const TURNS: &str = r#"["Name two colours.", "And a third?"]"#;
const REFUSED: &str = "prompt is a JSON list of texts";

#[test]
fn commands_that_read_files_refuse_a_list_of_turns() {
    let work =
        Workdir::with_rows([json!({"prompt": TURNS, "chosen": r#"["Red", "Tan"]"#, "rejected": r#"["No", "No"]"#})]);
    work.write("draft.toml", "parts.a.model = 'model'\nparts.b.model = 'other'");
    work.write("recipe.toml", "[[sources]]\nname = 'own'\nform = 'pairs'\nfiles = ['rows.jsonl']");
    work.write("samples.jsonl", &json!({"prompt": TURNS, "responses": ["a", "b"], "right": [1, 0]}).to_string());
    work.write("arena.csv", "prompt,a,b\n\"[\"\"Hi \\ud83d\"\"]\",\"[\"\"Hello\"\"]\",\"[\"\"Go\"\"]\"\n");

    for line in [
        "score model --input rows.jsonl",
        "score model --input arena.csv --column chosen=a --column rejected=b",
        "score model --input arena.csv --column responses=a --column responses=b",
        "inspect --model model --input rows.jsonl",
        "eval pairs rows.jsonl --model model",
        "eval samples samples.jsonl --label right --model model",
        "fit --model model --pairs rows.jsonl --output head",
        "train --model model --pairs rows.jsonl --output trained",
        "recipe export trl --model model --pairs rows.jsonl --output export",
        "calibrate rows.jsonl --reward draft.toml --output mix.toml",
        "curate recipe.toml --data . --output curated",
    ] {
        let (status, printed) = work.output(line);
        assert!(status != Some(0) && printed.contains(REFUSED), "{line}: {status:?}\n{printed}");
    }
}

#[test]
fn both_ways_to_keep_the_list_as_text_give_one_score() {
    let messages = json!([{"role": "user", "content": TURNS}, {"role": "assistant", "content": "Red"}]);
    let work = Workdir::with_rows([json!({"prompt": TURNS, "response": "Red"})]);
    work.write("messages.jsonl", &json!({"prompt": TURNS, "messages": messages}).to_string());

    work.run("score model --input rows.jsonl --policy-format literal --output literal.jsonl");
    work.run("score model --input messages.jsonl --output chat.jsonl");
    assert_eq!(work.rows("literal.jsonl")[0]["scores"], work.rows("chat.jsonl")[0]["scores"]);
}

#[test]
fn other_lists_and_responses_are_texts() {
    let prompts = ["[1, 2]", "[]", r#"["a", 1]"#, r#"["b", "a"] Sort this."#, "Name two questions."];
    let work = Workdir::with_rows(prompts.map(|prompt| json!({"prompt": prompt, "response": TURNS, "note": TURNS})));
    work.run("score model --input rows.jsonl");
}
