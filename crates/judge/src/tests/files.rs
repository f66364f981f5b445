//! Tests of judge files: their errors, their digests, and the built-in ones.

use super::*;
use crate::BUILT_IN;

#[test]
fn every_built_in_judge_is_described_and_works_with_a_tokenizer() {
    let encoder = encoder(LLAMA);
    for name in BUILT_IN {
        let text = built_in_text(name).unwrap();
        assert!(text.starts_with("# ") && text.lines().next().unwrap().ends_with('.'), "{name}");

        // the small vocabulary lacks these labels
        let text = text.replace(r#"["True", "False"]"#, r#"["Yes", "No"]"#);
        let judge = Judge::compile(&JudgeFile::parse(&text).unwrap()).unwrap();
        judge.check(&encoder).unwrap();
        assert_eq!(judge.has_criteria(), !["default", "quoted"].contains(name));
        assert_eq!(
            judge.compares_responses(),
            ["pairwise", "skywork-critic", "sfr-judge", "prometheus-2"].contains(name)
        );
        assert_eq!(judge.rewards_probabilities(), !["default", "quoted", "nemotron-principle"].contains(name));
    }
    assert!(Judge::built_in("other").is_none());
}

/// Digests are part of fingerprints, and the wordings of published judges are their models' input formats. The
/// hash in a placeholder fixes its text. tests/src/judging/judge_quotes.rs has the digests with the quotes filled in.
///
/// Never edit a digest here: a new fingerprint ends running trainings. Add the changed judge under another name.
#[test]
fn the_digests_of_built_in_judges_do_not_change() {
    let digests: Vec<_> = BUILT_IN.iter().map(|name| unquoted(name).digest().to_owned()).collect();
    let expected = [
        "16f394dbc6c0e42e", "9022b721a26a3343", "fa70d2844f05a5cf", "10991141a07cbe28", "c12e08caadf800b8",
        "95ae61ff654eb543", "daf94981de1e9c2e", "b859480a300860ce", "c369a29a99eff07b", "0b8e843fa0891540",
    ];
    assert_eq!(digests, expected, "a built-in judge with another prompt needs another name");
}

#[test]
fn the_digest_follows_the_content_and_not_its_spelling() {
    let digest = |text: &str| Judge::parse(text).unwrap().digest().to_owned();
    let default = built_in_text("default").unwrap();

    assert_eq!(digest(&format!("\u{feff}{}", default.replace('\n', "\r\n"))), digest(default));
    assert_eq!(digest("# a comment\nextends = 'default'\nmin_mass = 0.2"), digest(default));
    assert_eq!(
        digest("extends = 'default'\ncriteria = ['a']"),
        digest("extends = 'default'\n[[criteria]]\ncriterion = 'a'\npoints = 1")
    );

    let changes = [
        "",
        "formula = 'sum'",
        "min_mass = 0",
        "strict_special_tokens = false",
        "type = 'rating'",
        "criteria = ['a']",
        "criteria = [{ text = 'a', weight = 2 }]",
        "[yes_no]\nuser = '{{ response }}'\nlabels = ['1', '0']",
        "[yes_no]\nuser = '{{ response }}'\nlabels = ['0', '1']",
    ];
    let digests: std::collections::HashSet<_> =
        changes.iter().map(|change| digest(&format!("extends = 'default'\n{change}"))).collect();
    assert_eq!(digests.len(), changes.len());
    assert_eq!(default_judge().fingerprint("abc"), format!("abc-{}", digest(default)));
}

#[test]
fn an_invalid_file_names_the_line_or_the_field() {
    let section = |lines: &str| format!("[yes_no]\nlabels = ['1', '0']\n{lines}");
    let extended = |lines: &str| format!("extends = 'default'\n{lines}");
    let cases = [
        (String::new(), "the file: there is no wording"),
        (extended("\nformla = 'sum'"), "line 3: unknown field `formla`"),
        (extended("formula = 'max'"), "line 2: unknown variant `max`"),
        (extended("min_mass = nan"), "min_mass: expected a probability"),
        (extended("[[criteria]]\ntext = 'a'\nwieght = 2"), "criteria[0].wieght: unknown field"),
        (extended("criteria = [{ text = 'a', weight = nan }]"), "criteria[0]: weights and values must be within"),
        (extended("criteria = [{ text = 'a', weight = 0 }]"), "criteria: all weights are 0"),
        (extended("criteria = [{ text = 'a', options = ['b', 'c'] }]"), "criteria[0]: a choice counts"),
        ("extends = 'best'".to_owned(), "extends: \"best\" is no built-in judge, there are: default, quoted, pairwise"),
        ("extends = 'llama-guard-3'\ntype = 'pair'".to_owned(), "type: the judge has no wording for the type pair"),
        ("extends = 'llama-guard-3'\ncriteria = ['a', 'b']".to_owned(), "criteria[0]: the judge's wording for yes_no"),
        (section(""), "yes_no.user: the wording is missing"),
        (section("user = 'a'\ntext = 'b'"), "yes_no.text: it replaces the chat template"),
        (section("user = '{{ response'"), "yes_no.user: syntax error"),
        (section("user = '{{ prompt }}'"), "yes_no: the wording must show the response"),
        (section("user = '{{ response }}{{ raise_exception(\"no\") }}'"), "yes_no: the wording fails: no"),
        ("[pair]\nuser = '{{ response_a }}'\nlabels = ['A', 'B']".to_owned(), "pair: the wording must show response_a"),
        ("[pair]\nuser = ''\nlabels = ['A', 'B', 'C']".to_owned(), "pair.labels: a question of this type has exactly"),
        ("[rating]\nuser = ''\nlabels = ['1', '1']".to_owned(), "rating.labels: the label \"1\" is there twice"),
        ("[rating]\nuser = ''\nlabels = ['1', '2']\nvalue = 'logit'".to_owned(), "rating.value: only yes_no and pair"),
    ];
    for (text, expected) in cases {
        let error = Judge::parse(&text).unwrap_err().to_string();
        assert!(error.starts_with(expected), "{text:?}: {error}");
    }
}

#[test]
fn the_check_refuses_a_model_that_the_judge_cannot_ask() {
    let error = default_judge().check(&encoder("qwen3")).unwrap_err().to_string();
    assert_contains(&error, "yes_no: the label \"Yes\" is not one token");

    let own_labels = Judge::parse("extends = 'default'\ncriteria = [{ text = 'a', labels = ['Maybe', 'No'] }]");
    assert_contains(&own_labels.unwrap().check(&encoder(LLAMA)).unwrap_err().to_string(), "criteria[0]: the label");

    let base_model = Encoder::new(&Sources { chat_template: None, ..golden_sources(LLAMA) }).unwrap();
    assert_contains(&default_judge().check(&base_model).unwrap_err().to_string(), "use an instruction-tuned model");
    judge_with(FORMS[2]).check(&base_model).unwrap();
}

#[test]
fn a_wording_may_read_only_what_exists() {
    let parse =
        |user: &str| Judge::parse(&format!("[yes_no]\nuser = '{{{{ response }}}} {user}'\nlabels = ['1', '0']"));
    for (user, error) in [
        ("{{ promt }}", "there is no variable promt"),
        ("Q: {prompt}", "nothing fills {prompt}: write {{ prompt }}"),
        ("<a>{gold}</a>", "nothing fills {gold}"),
        ("{{ messages[0].contnet }}", "undefined"),
    ] {
        assert_contains(&parse(user).unwrap_err().to_string(), error);
    }

    assert_eq!(
        parse(r#"{{reference | trim}} \boxed{answer} {"a": 1} {{ "{" }}gold}"#).unwrap().columns(),
        ["reference"]
    );
    parse("{% set ns = namespace(n=0) %}{% for i in range(2) %}{{ i + loop.index + ns.n }}{% endfor %}{{ 1 if not prompt }}").unwrap();
}

#[test]
fn a_criterion_of_the_file_must_reach_the_model() {
    let error = Judge::parse("extends = 'llama-guard-3'\ncriteria = ['It is polite.']").unwrap_err();
    assert_contains(&error.to_string(), "would have no effect");

    let error = Judge::parse("[yes_no]\nuser = '{{ response }}'\nlabels = ['1', '0']\ncriteria = ['a']").unwrap_err();
    assert_contains(&error.to_string(), "go above its first [section]");
}
