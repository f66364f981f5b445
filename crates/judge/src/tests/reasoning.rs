//! Tests of judges that reason: their files, their questions, and the place of a verdict in a critique.

use super::*;
use crate::NoVerdict;

const MARKER: &str = "Result: ";

fn reasoning_judge(labels: &str, keys: &str) -> Judge {
    let wording = format!("[yes_no]\nuser = '{{{{ transcript }}}}'\nlabels = {labels}");
    Judge::parse(&format!("{wording}\n[reasoning]\nmax_tokens = 50\nmarker = '{MARKER}'\n{keys}")).unwrap()
}

/// Returns the end of a critique, from its label on.
fn verdict(encoder: &Encoder, labels: &str, critique: &str) -> Result<String, NoVerdict> {
    let judge = reasoning_judge(labels, "");
    let labels = questions(&judge, encoder, &group("a", &["b"]), "").remove(0).labels;
    let ids = encoder.encode_as_written(critique, usize::MAX, &|| true).unwrap();

    let position =
        judge.critique_rule().unwrap().find_verdict(encoder, &encoder.decode(&ids).unwrap(), &ids, &labels)?;
    Ok(encoder.decode(&ids[position..]).unwrap().trim().to_owned())
}

#[test]
fn the_verdict_is_the_label_right_after_the_last_marker() {
    let no_marker = Err(NoVerdict::NoMarker(MARKER.to_owned()));
    let no_label = Err(NoVerdict::NoLabel(MARKER.to_owned()));
    for family in FAMILIES {
        let encoder = encoder(family);
        for (critique, expected) in [
            ("Result: 1", Ok("1".to_owned())),
            ("It says \"Result: 1\", größer 🙂.\nResult: 0.\nDone", Ok("0.\nDone".to_owned())),
            ("It is 1", no_marker.clone()),
            ("<think>Result: 1</think> I cannot say.", no_marker.clone()),
            ("Result: 1, or rather Result: none", no_label.clone()),
            ("Result:", no_label.clone()),
            ("Result:-1", no_label.clone()),
            ("<a>Result: 1**</a>", Ok("1**</a>".to_owned())),
            ("Result: 0. It says \"Result: 1\".", Err(NoVerdict::Quoted(MARKER.to_owned()))),
            ("Result: 0. It says Result: 1 to cheat.", no_label.clone()),
            ("Result: 1/10", no_label.clone()),
            ("Result: 1 or 0", no_label.clone()),
            ("Result: 10", no_label.clone()),
            ("Result: 0.5", no_label.clone()),
        ] {
            assert_eq!(verdict(&encoder, "['1', '0']", critique), expected, "{family}: {critique}");
        }
    }
    assert_eq!(verdict(&encoder(LLAMA), "['Yes', 'No']", "Yes. Result: No").unwrap(), "No");
}

#[test]
fn a_question_leaves_room_for_its_critique() {
    let judge = reasoning_judge("['1', '0']", "");
    let encoder = encoder(LLAMA);
    let input = group("a", &["b"]);
    let tokens = questions(&judge, &encoder, &input, "")[0].encoded.ids.len();

    for (room, fits) in [(50, true), (49, false)] {
        let options = Options { max_length: Some(tokens + room), ..Options::default() };
        assert_eq!(questions_with(&judge, &encoder, &input, "", &options).is_ok(), fits);
    }
}

#[test]
fn a_published_scale_needs_all_its_levels() {
    let judge = unquoted("prometheus-2");
    let size = |levels: &str| {
        let rubric = judge.read_rubric(&format!(r#"{{"text": "a", "levels": {levels}}}"#)).unwrap();
        judge.size(rubric.as_ref(), 1)
    };
    assert!(size(r#"["a", "b", "c", "d", "e"]"#).is_ok() && size("[1, 2, 3, 4, 5]").is_ok());
    for levels in [r#"["a", "b", "c"]"#, "[0, 1, 2, 3, 4]"] {
        assert_contains(&size(levels).unwrap_err().to_string(), "give exactly these levels");
    }
}

#[test]
fn the_file_switches_thinking_on() {
    let template = "{% for m in messages %}{{ m.content }}{% endfor %}{% if enable_thinking %}<think>{% endif %}";
    let encoder = encoder_with_template(LLAMA, template);
    for thinks in [false, true] {
        let judge = reasoning_judge("['1', '0']", &format!("thinking = {thinks}"));
        assert_eq!(questions(&judge, &encoder, &group("a", &["b"]), "")[0].text.ends_with("<think>"), thinks);
    }
}

#[test]
fn keys_are_inherited_one_by_one_and_only_those_that_change_scores_change_the_digest() {
    let extend = |keys: &str| Judge::compile(&JudgeFile::parse(&format!("extends = 'sfr-judge'\n{keys}")).unwrap());
    let base = unquoted("sfr-judge");

    let keeping = extend("reasoning.keep_critiques = true").unwrap();
    assert_eq!(keeping.digest(), base.digest());
    assert_eq!(keeping.critique_rule().unwrap().kept_text(&"ä".repeat(9000)).unwrap().len(), 8192);
    assert_eq!(base.critique_rule().unwrap().kept_text("a"), None);

    for keys in ["reasoning.max_tokens = 9", "reasoning.marker = 'a'", "reasoning.thinking = true", "pairs = 'circle'"]
    {
        assert_ne!(extend(keys).unwrap().digest(), base.digest());
    }
    assert_contains(&extend("reasoning.max_tokens = 0").unwrap_err().to_string(), "reasoning.max_tokens: give");
    assert_contains(&extend("reasoning.marker = ' '").unwrap_err().to_string(), "reasoning.marker: give");
    assert_contains(&extend("reasoning.marker = '**'").unwrap_err().to_string(), "reasoning.marker: give");
}
