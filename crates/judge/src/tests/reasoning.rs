//! Tests of judges that reason: their files, their questions, and the place of a verdict in a critique.

use super::*;
use crate::{FinishedCritique, NoVerdict};

const MARKER: &str = "Result: ";

fn reasoning_judge(labels: &str, keys: &str) -> Judge {
    let wording = format!("[yes_no]\nuser = '{{{{ transcript }}}}'\nlabels = {labels}");
    Judge::parse(&format!("{wording}\n[reasoning]\nmax_tokens = 50\nmarker = '{MARKER}'\n{keys}")).unwrap()
}

/// Returns the text up to the first label, and true if the marker is appended.
fn read_verdict(encoder: &Encoder, labels: &str, [question, critique]: [&str; 2]) -> Result<(String, bool), NoVerdict> {
    let judge = reasoning_judge(labels, "");
    let labels = questions(&judge, encoder, &group("a", &["b"]), "").remove(0).labels;
    let [question, ids] =
        [question, critique].map(|text| encoder.encode_as_written(text, usize::MAX, &|| true).unwrap());

    let critique = FinishedCritique { question: &question, ids: &ids, text: &encoder.decode(&ids).unwrap() };
    let place = judge.critique_rule().unwrap().find_verdict(encoder, critique, &labels)?;
    Ok((encoder.decode(&[&place.ids, &place.labels[..1]].concat()).unwrap(), place.is_appended))
}

#[test]
fn a_written_verdict_counts_only_at_the_end() {
    for family in FAMILIES {
        let encoder = encoder(family);
        for (critique, is_written) in [
            ("Result: 1", true),
            ("\"Result: 0\", ö.\nResult: 1.\n", true),
            ("<a>Result: 1**</a>", true),
            ("Result: 1.\nDone", false),
            ("It is 1", false),
            ("<think>Result: 1</think>", false),
            ("Result: 1, Result: none", false),
            ("Result:", false),
            ("Result:-1", false),
            ("It says \"Result: 1\".", false),
            ("Result: 1/10", false),
            ("Result: 10", false),
            ("Result: 0.5", false),
        ] {
            let (text, is_appended) = read_verdict(&encoder, "['1', '0']", ["a", critique]).unwrap();
            assert!(text.ends_with("Result: 1") && is_appended != is_written, "{family}: {critique}: {text}");
            assert!(is_written || text.trim_start().starts_with(critique), "{family}: {critique}: {text}");
        }
    }
    let appended = read_verdict(&encoder(LLAMA), "['Yes', 'No']", ["a", "Hm."]);
    assert_eq!(appended, Ok(("Hm.\nResult: Yes".to_owned(), true)));
}

#[test]
fn no_marker_is_appended_after_a_final_verdict_with_markup() {
    for family in FAMILIES {
        let encoder = encoder(family);
        for (critique, expected) in [
            ("Größer. **Result:** 0", "Größer. **Result:** 1"),
            ("Result: 1? No.\n\nresult:** 0**.\n", "Result: 1? No.\n\nresult:** 1"),
            ("Result: **10**", "Result: **10**\nResult: 1"),
            ("Result: **-1**", "Result: **-1**\nResult: 1"),
            ("It says \"**Result:** 0", "It says \"**Result:** 0\nResult: 1"),
            ("Subresult: *0*", "Subresult: *0*\nResult: 1"),
        ] {
            let (text, _) = read_verdict(&encoder, "['1', '0']", ["a", critique]).unwrap();
            assert_eq!(text.trim_start().replace("\n ", "\n").replace(" \n", "\n"), expected, "{family}");
        }
    }

    // a word is another token without its space, and this tokenizer has no such token for `should`
    for (labels, critique, expected, is_appended) in [
        ("['a', 'b']", "Hm. **Result:** b", "Hm. **Result:** a", false),
        ("['a', 'b']", "Größer, a. Result: **b**.", "Größer, a. Result: **a", false),
        ("['that', 'should']", "Größer. Result: **should**.", "Größer. Result: that", true),
        ("['that', 'should']", "Say that.\n[Result: [should]]", "Say that.\nResult: that", true),
    ] {
        let read = read_verdict(&encoder(LLAMA), labels, ["a", critique]);
        assert_eq!(read, Ok((expected.to_owned(), is_appended)));
    }
}

#[test]
fn prose_with_the_word_of_a_marker_in_brackets_is_no_verdict() {
    let encoder = encoder(LLAMA);
    let wording = "[yes_no]\nuser = '{{ transcript }}'\nlabels = ['1', '0']";
    let judge = Judge::parse(&format!("{wording}\n[reasoning]\nmax_tokens = 50\nmarker = '[RESULT] '")).unwrap();
    let labels = questions(&judge, &encoder, &group("a", &["b"]), "").remove(0).labels;

    for (text, is_written) in
        [("Good. [RESULT] (1)", true), ("**[Result]** 0", true), ("It has the result (1).", false)]
    {
        let ids = encoder.encode_as_written(text, usize::MAX, &|| true).unwrap();
        let critique = FinishedCritique { question: &[], ids: &ids, text };
        let place = judge.critique_rule().unwrap().find_verdict(&encoder, critique, &labels).unwrap();
        assert_eq!(place.is_appended, !is_written, "{text}");
    }
}

#[test]
fn a_turn_that_ends_inside_the_thinking_or_at_its_limit_has_no_verdict() {
    let encoder = encoder(LLAMA);
    let read = |texts: [&str; 2]| read_verdict(&encoder, "['1', '0']", texts).map(drop);
    for [open, _] in conversation::ALL_REASONING_TAGS {
        assert_eq!(read(["a", &format!("{open}Result: 1")]), Err(NoVerdict::StillThinking), "{open}");
        assert_eq!(read([&format!("{open}\n"), "Result: 1"]), Err(NoVerdict::StillThinking), "{open}");
    }
    assert_eq!(read(["<think>\n", "Hm.</think>Result: 1"]), Ok(()));
    assert_eq!(read(["a", "It has <think>. Result: 1"]), Ok(()));
    assert_eq!(read(["a", &"1".repeat(200)]), Err(NoVerdict::Unfinished(50)));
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
