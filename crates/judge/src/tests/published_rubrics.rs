//! Tests of rubrics in the forms of published data sets. The texts are made up.

use serde_json::{Value, json};

use super::*;

fn judge_of(settings: &str) -> Judge {
    Judge::parse(&format!("extends = 'default'\n{settings}")).unwrap()
}

#[track_caller]
fn assert_reads(judge: &Judge, published: &Value, plain: &Value) {
    let read = judge.read_rubric(&published.to_string()).unwrap().unwrap();
    assert_eq!(read.criteria(), rubric(&plain.to_string()).criteria(), "{published}");
}

fn weighted(first: f64, second: f64) -> Value {
    json!([{"text": "a", "weight": first}, {"text": "b", "weight": second}])
}

fn question_about(criterion: &Value) -> String {
    questions(&default_judge(), &encoder(LLAMA), &group("p", &["r"]), &criterion.to_string()).remove(0).text
}

#[test]
fn fields_have_their_published_names() {
    let annotations = json!({"weight_class": "very important", "important_weight": 2, "very_important_weight": 3});
    for criterion in [
        json!({"criterion": "a", "weight": 3, "axis": "Facts"}),
        json!({"point": "a", "weight": 3}),
        json!({"Requirement": "a", "Weight": "3", "category": "c", "remarks": "r"}),
        json!({"score": 3, "criterion": "a", "required": null, "rubric_item_id": "7", "author_type": "human"}),
        json!({"rubric_item": "a", "type": ["Citation"], "citation_metadata": {"year": 2001}, "weight": 3}),
        json!({"rubric_item": "a", "type": "Other", "weight": 3}),
        json!({"question": "a", "pass_criteria": "YES", "points": 3}),
        json!({"title": "a", "annotations": annotations}),
    ] {
        for published in [json!([criterion]), json!({"id": 1, "criteria": [criterion]}), criterion] {
            assert_reads(&default_judge(), &published, &json!([{"text": "a", "weight": 3}]));
        }
    }
    assert_reads(&default_judge(), &json!({"explanation": "b", "criteria": "a"}), &json!(["a\nb"]));
}

#[test]
fn an_expected_no_is_rewarded() {
    let plain =
        json!({"text": "a", "type": "choice", "options": [{"text": "Yes", "value": 0}, {"text": "No", "value": 1}]});
    assert_reads(&default_judge(), &json!({"question": "a", "pass_criteria": "NO"}), &plain);
}

#[test]
fn a_list_in_one_string_has_a_criterion_for_each_item() {
    for (text, plain) in [
        ("1) a (importance: 100/100)\n2) b (importance: 10/100)", weighted(100.0, 10.0)),
        ("[+2] a\r\n\r\n[-1] b\r\n", weighted(2.0, -1.0)),
        ("Points: 1.5, Item: a\nPoints: 0.25, Item: b", weighted(1.5, 0.25)),
        ("- a (70%)\n- b (30%)", weighted(70.0, 30.0)),
        ("\n  * (2 points) a\n  * b [weight: -1]", weighted(2.0, -1.0)),
        ("[-2] a", json!([{"text": "a", "weight": -2}])),
        ("Points: 2, Item: a\n- b", json!([{"text": "a\n- b", "weight": 2}])),
        ("1. a [Hard Rule]\n2. b\n   c [Principle]", json!(["a [Hard Rule]", "b\n   c [Principle]"])),
        ("a (weight: -2)", json!([{"text": "a", "weight": -2}])),
        ("1. FC Köln wins\n", json!(["1. FC Köln wins\n"])),
    ] {
        assert_reads(&default_judge(), &json!(text), &plain);
    }
}

#[test]
fn a_penalty_in_a_text_is_no_reward() {
    for published in [json!(["[+2] a", "[-3] b"]), json!(["a (2 points)", "b (-3 points)"]), json!("- +2: a\n- -3: b")]
    {
        assert_reads(&default_judge(), &published, &weighted(2.0, -3.0));
    }
}

#[test]
fn an_ambiguous_rubric_names_the_setting_that_settles_it() {
    let mut cases = vec![
        (json!(["a (-3)"]), "lines", "'text'", json!([{"text": "a (-3)"}])),
        (json!("a\nb"), "lines", "'criteria'", json!(["a", "b"])),
        (json!("- a (2 points)\n- b"), "lines", "'criteria'", weighted(2.0, 1.0)),
        (json!([{"text": "a", "is_penalty": true}]), "fields.\"is_penalty\"", "'ignored'", json!(["a"])),
        (json!("- N (78%)\n- O (21%)"), "lines", "'criteria'", json!([{"text": "N (78%)"}, {"text": "O (21%)"}])),
        (json!([{"text": "a", "category": "Pitfall"}]), "fields.\"category\"", "'ignored'", json!(["a"])),
        (json!([{"claim": "a"}]), "fields.\"claim\"", "'text'", json!(["a"])),
        (json!([{"text": "a", "type": "pitfall"}]), "fields.type", "'ignored'", json!(["a"])),
        (json!([{"text": "a", "weight": 2, "score": 0}, "b"]), "fields.\"score\"", "'ignored'", weighted(2.0, 1.0)),
        (json!([{"text": "a", "more": {"rank": 2}}, "b"]), "fields.\"more.rank\"", "'weight'", weighted(2.0, 1.0)),
        (json!([{"text": "a", "importance": "must have"}, "b"]), "weights.\"must have\"", "4", weighted(4.0, 1.0)),
        (json!({"facts": ["a", "b"]}), "fields.\"facts\"", "'criteria'", json!(["a", "b"])),
        (json!([{"weight": 2, "criteria": ["a"]}]), "fields.\"weight\"", "'ignored'", json!(["a"])),
    ];
    for text in ["One of:\n- a\n- b", "1. a\nAvoid:\n1. b", "1. a 2. b", "- a (+2)\n- b (-1)", "[+1] a\n [-1] b"] {
        cases.push((json!(text), "lines", "'text'", json!([text])));
    }

    for (published, key, value, plain) in cases {
        let error = default_judge().read_rubric(&published.to_string()).unwrap_err().to_string();
        assert_contains(&error, "ambiguous");
        assert_contains(&error, &format!("set rubric.{key} = "));

        let judge = judge_of(&format!("rubric.{key} = {value}"));
        assert_reads(&judge, &published, &plain);
        assert_ne!(judge.digest(), default_judge().digest());
    }
}

#[test]
fn levels_with_numbers_are_asked_and_valued_by_them() {
    let levels = json!([{"text": "poor", "value": 1}, {"text": "good", "value": 2}]);
    let plain = json!({"text": "a", "levels": levels, "labels": ["1", "2"]});
    for published in [
        json!({"criteria": "a", "score2_description": "good", "score1_description": "poor"}),
        json!({"Skill": "s", "Criteria": "a", "Scoring": {"1": "poor", "2": "good"}}),
        json!({"text": "a", "levels": ["1 - poor", "2: good"]}),
        json!({"text": "a", "levels": [{"score": 2, "description": "good"}, {"score": 1, "description": "poor"}]}),
        json!("a\nScore 1: poor\nScore 2: good"),
    ] {
        assert_reads(&default_judge(), &published, &plain);
    }

    for levels in [json!([1, 2, 3, 4, 5]), json!(["1", "2", "3", "4", "5"])] {
        assert_contains(&question_about(&json!({"text": "a", "levels": levels})), "a\nRate it from 1 (lowest) to 5 (");
    }

    let ranges = json!({"text": "a", "levels": [{"text": "poor", "value": 1.5}, {"text": "good", "value": 9.5}]});
    assert_reads(&default_judge(), &json!({"criteria_description": "a", "9-10": "good", "1-2": "poor"}), &ranges);
}

#[test]
fn other_numbers_in_levels_are_text_or_are_refused() {
    let counts = json!({"text": "a", "levels": ["3-4 errors", "1 - 2 errors"]});
    assert_contains(&question_about(&counts), "0: 3-4 errors\n1: 1 - 2 errors\n");

    for (levels, expected) in [
        (json!(["2 - good", "1 - poor"]), "reorder them"),
        (json!([1, 5]), "list every level"),
        (json!([0, 0.5]), "is not one token"),
    ] {
        let rubric = json!({"text": "a", "levels": levels}).to_string();
        assert_contains(&refusal(&default_judge(), &encoder(LLAMA), &group("p", &["r"]), &rubric), expected);
    }
}

#[test]
fn a_possible_scale_is_read_alike_in_any_language_with_a_guess() {
    for text in [
        "1. It misses the point.\n2. It answers a part.\n3. It answers all.",
        "3) Sehr gut\n2) Mittel\n1) Mangelhaft",
        "1、错误\n2、正确",
        "Nennt die Hauptstadt (3 Punkte)",
        "0. Absent\n1. Present",
        "- **Novice**: a\n- **Competent**: b\n- **Expert**: c",
        "- 5 = a\n- 3 = b\n- 1 = c",
        "- All steps (3 points)\n- Most steps (2 points)\n- One step (1 point)",
        "- The answer is wrong\n- The answer is right",
        "- Solves nothing\n- Solves it partly\n- Solves all of it",
        "1. Gives no reason\n2. Names a reason\n3. Explains the reasons",
        "Is it clear? 1 = confusing, 5 = lucid",
        "Rate the tone from 1 to 5.",
    ] {
        let json = json!(text).to_string();
        let guessed = default_judge().read_rubric(&json).unwrap().unwrap();
        let lines = Some(conversation::RubricLines::Criteria);
        let settled = default_judge().read_row(&json, lines, |_| None).unwrap().unwrap();

        assert!(!guessed.guesses().is_empty() && settled.guesses().is_empty(), "{text}");
        assert_eq!(guessed.criteria(), settled.criteria());
        assert_eq!(settled.criteria().len(), text.lines().count(), "{text}");
    }
}

#[test]
fn requirements_are_no_scale() {
    for text in [
        "1. Is it a?\n2. Is it b?\n3. Is it c?",
        "1. It must be a.\n2. It should be b.\n3. It is c.",
        "- It is a.\n- It is b.\n- It is c.",
        "- Says that the premise is wrong\n- Has no incorrect claim\n- Is short",
        "1. Mentions Paris\n2. Gives the population\n3. Cites a source",
        "[+3] a\n[+2] b\n[+1] c",
        "1. a (2 points)\n2. b (2 points)\n3. c (1 point)",
        "It finds x1 = two, and x2 = six.",
    ] {
        let rubric = default_judge().read_rubric(&json!(text).to_string()).unwrap().unwrap();
        assert_eq!(rubric.criteria().len(), text.lines().count(), "{text}");
    }
}

#[test]
fn the_criteria_of_a_dimension_divide_its_weight() {
    let row = |shares: Value| json!({"dimension_weight": shares, "criterions": {"x": weighted(1.0, 3.0), "y": ["c"]}});
    let json = conversation::find_rubric(&row(json!({"y": 0.5, "x": 2})).to_string()).unwrap().unwrap();
    let rubric = default_judge().read_rubric(&json).unwrap().unwrap();
    assert_eq!(Vec::from_iter(rubric.criteria().iter().map(|criterion| criterion.weight)), [0.5, 1.5, 0.5]);

    for shares in [json!({"x": 1}), json!({"x": 1, "y": 1, "z": 1})] {
        assert_contains(
            &conversation::find_rubric(&row(shares).to_string()).unwrap_err().to_string(),
            "dimension_weight",
        );
    }
}

#[test]
fn a_weight_in_a_text_is_read_or_refused() {
    let titled =
        |first: f64, second: f64| json!([{"text": "A: a", "weight": first}, {"text": "B: b", "weight": second}]);
    assert_reads(&default_judge(), &json!(["A (5 points): a", "B (-3 points): b"]), &titled(5.0, -3.0));
    assert_reads(&default_judge(), &json!("1. A (70%): a\n2. B (30%): b"), &titled(70.0, 30.0));
    assert_reads(&default_judge(), &json!(["[+5] a", "[−3] b"]), &weighted(5.0, -3.0));

    for published in [
        json!(["a: 5 points", "b: 3 points"]),
        json!(["a", "b: -3 points"]),
        json!(["a", "-3 Is rude"]),
        json!(["a", "Deduct 2 points if b"]),
        json!(["Names the top scorer (43 points)", "b"]),
        json!("[+5] a. [-3] b."),
    ] {
        assert_contains(&default_judge().read_rubric(&published.to_string()).unwrap_err().to_string(), "ambiguous");
    }
}

#[test]
fn a_heading_is_a_part_of_its_items() {
    let judge = judge_of("rubric.lines = 'criteria'");
    assert_reads(&judge, &json!("a\nIt must not:\n- b\n- c"), &json!(["a", "It must not: b", "It must not: c"]));
    assert_contains(&judge.read_rubric(r#""Penalties:\n- a\n- b""#).unwrap_err().to_string(), "a heading may change");
}

#[test]
fn a_list_for_each_field_is_a_list_of_criteria() {
    let judge = default_judge();
    let columns = json!({"criterion": ["a", "b"], "points": [2, -1], "tags": [[], ["c"]]});
    assert_reads(&judge, &columns, &json!([{"text": "a", "weight": 2}, {"text": "b", "weight": -1}]));

    for rubric in [json!({"text": ["a", "b"], "points": [2]}), json!({"text": ["a", "b"], "levels": ["c", "d"]})] {
        assert!(judge.read_rubric(&rubric.to_string()).is_err(), "{rubric}");
    }
}

#[test]
fn levels_and_facts_are_not_read_as_weights() {
    let level = |score: u32, text: &str| json!({"score": score, "description": text});
    for (rubric, expected) in [
        (json!([level(1, "a"), level(2, "b"), level(3, "c")]), "may be a scale"),
        (json!("- water (71%)\n- land (29%)"), "ambiguous"),
    ] {
        assert_contains(&default_judge().read_rubric(&rubric.to_string()).unwrap_err().to_string(), expected);
    }
}

#[test]
fn a_rating_without_a_text_asks_about_its_name() {
    for field in ["name", "title"] {
        assert!(question_about(&json!([{field: "Clarity", "levels": ["poor", "good"]}])).contains("Clarity"));
    }
    assert!(question_about(&json!([{"id": "clarity", "levels": [1, 2, 3]}])).contains("clarity"));
}

#[test]
fn criteria_in_one_line_or_in_a_table_are_refused() {
    for (text, problem) in [
        ("Names it (3 points); is rude (-2 points)", "several weights"),
        ("Names it (weight: 3), is brief (weight: 1)", "several weights"),
        ("- Names it (3 points), is brief (1 point)\n- Is kind (2 points)", "ambiguous"),
        ("| Criterion | Points |\n|---|---|\n| Is rude | -2 |", "is a table"),
    ] {
        for settings in ["", "rubric.lines = 'criteria'"] {
            let error = judge_of(settings).read_rubric(&json!(text).to_string()).unwrap_err().to_string();
            assert!(error.contains(problem), "{error}");
        }
        assert!(judge_of("rubric.lines = 'text'").read_rubric(&json!(text).to_string()).is_ok());
    }
}

#[test]
fn a_judge_file_with_ambiguous_weights_opens_with_its_texts() {
    for text in ["Names it (3 points); is rude (-2 points)", "Is rude (-2)"] {
        let [string, object] = [format!("criteria = ['{text}']"), format!("criteria = [{{ text = '{text}' }}]")];
        assert_eq!(judge_of(&string).digest(), judge_of(&object).digest());
    }
}
