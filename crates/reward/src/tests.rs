//! Tests that options keep their values in every form.

use proto::v1;
use serde_json::{Value, json};

use super::*;

fn options(value: Value) -> RewardOptions {
    serde_json::from_value(value).unwrap()
}

#[test]
fn every_option_survives_grpc_and_merging() {
    let all = options(json!({
        "max_length": 9, "truncation": "left", "system_message": "join", "reasoning": "drop", "unread": "refuse",
        "policy_format": "chatml,turns", "strict_special_tokens": true, "guesses": "warn", "rubric_lines": "text",
        "normalize": true, "step_token": "x", "missing": -0.5,
    }));
    let declared = schemars::schema_for!(RewardOptions).as_value()["properties"].as_object().unwrap().len();

    assert_eq!(all.entries().len(), declared, "add the new option to this test");
    assert_eq!(RewardOptions::from_wire(&all.to_wire(v1::Options::default())).unwrap(), all);
    assert_eq!(RewardOptions::default().or(&all).or_built_in(), all);
    assert_eq!(RewardOptions::from_wire(&v1::Options::default()).unwrap(), RewardOptions::default());
}

#[test]
fn values_have_their_names_in_the_protocol() {
    let check = |option: &str, values: &[&str], name_of: fn(v1::Options) -> &'static str| {
        for value in values {
            let name = name_of(options(json!({ option: value })).to_wire(v1::Options::default()));
            assert!(name.ends_with(&value.to_uppercase()), "{option}={value} is {name}");
        }
    };

    check("truncation", &["none", "left", "right"], |wire| wire.truncation().as_str_name());
    check("system_message", &["refuse", "join", "drop"], |wire| wire.system_message().as_str_name());
    check("reasoning", &["keep", "drop"], |wire| wire.reasoning().as_str_name());
    check("unread", &["warn", "refuse"], |wire| wire.unread().as_str_name());
    check("guesses", &["warn", "refuse"], |wire| wire.guesses().as_str_name());
    check("rubric_lines", &["criteria", "text"], |wire| wire.rubric_lines().as_str_name());
}

fn entries(pairs: &[(&str, &str)]) -> std::collections::BTreeMap<String, String> {
    pairs.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn a_digest_keeps_its_formula() {
    let inputs = entries(&[("fingerprint", "f"), ("truncation", "left")]);

    // the start of the SHA-256 of {"fingerprint":"f","truncation":"left"}
    assert_eq!(RewardIdentity::from(inputs).digest(), "614359a4507183d1");
}

#[test]
fn a_later_reader_is_named_and_keeps_the_digest() {
    let [earlier, released, later] =
        ["3", "4", "10"].map(|reader| RewardIdentity::from(entries(&[("reader", reader)])));

    assert_eq!((later.digest(), later.reader()), (released.digest(), Some(10)));
    assert_ne!(earlier.digest(), released.digest(), "a gateway of 0.6.0 has digests of its own");
}

#[test]
fn a_later_option_counts_only_if_it_differs_from_its_default() {
    let defaults = entries(&[("truncation", "none"), ("later", "off")]);
    let released = RewardIdentity::from(entries(&[("truncation", "none")]));

    let chosen = released.clone().with_entries(entries(&[("later", "on")]), &defaults);
    assert_ne!(chosen.digest(), released.digest());
    assert_eq!(chosen.with_entries(defaults.clone(), &defaults), released);
}

#[test]
fn parts_are_the_same_in_grpc_in_a_file_and_in_a_file_that_has_only_formulas() {
    let sources = [
        ("a", ScoreSource::Model),
        ("b", ScoreSource::Length(LengthPenalty { free: 4, limit: 36 })),
        ("c", ScoreSource::Column("x - (y) / 2".to_owned())),
    ];
    let parts = sources.map(|(name, source)| RewardPart {
        name: name.to_owned(),
        source,
        weight: -0.5,
        offset: -4.1,
        scale: 1e-3,
        range: None,
        calibrated_for: None,
    });
    let combination = Combination { rule: CombineRule::Min, parts: parts.to_vec() };
    let judge = RewardIdentity::new(&RewardOptions::default(), Some("34cd"), None);
    let identity = RewardIdentity::from(combination.entries())
        .with_parts(&combination, [(PartModel::default(), &judge)].into_iter())
        .with_part_weights(&[("a", "12ab-34cd".to_owned())]);
    assert!(identity.parts().iter().map(|resolved| &resolved.part).eq(&parts));

    let reward_parts = identity.parts().iter().map(ResolvedPart::to_wire).collect();
    let model = v1::Model { reward_inputs: identity.inputs().clone(), reward_parts, ..v1::Model::default() };
    assert_eq!(RewardIdentity::from_model(&model).unwrap(), identity);

    let mut stored = serde_json::json!(identity);
    assert_eq!(serde_json::from_value::<RewardIdentity>(stored.clone()).unwrap(), identity);
    stored.as_object_mut().unwrap().remove("parts").unwrap();
    assert_eq!(serde_json::from_value::<RewardIdentity>(stored).unwrap().parts(), identity.parts());
}

#[test]
fn numbers_are_read_as_tables_have_them() {
    for (cell, expected) in [
        ("0,5", &[Some(0.5)][..]),
        (" TRUE ", &[Some(1.0)]),
        ("1,250", &[None]),
        ("1,0", &[None, None]),
        ("1e99", &[None]),
        ("[1 0]", &[Some(1.0), Some(0.0)]),
        ("[1.  nan\n 0.5]", &[Some(1.0), None, Some(0.5)]),
        ("[ True False]", &[Some(1.0), Some(0.0)]),
        ("['1', None]", &[Some(1.0), None]),
        ("[1, 'time out']", &[Some(1.0), None]),
        ("[0,5; 1]", &[Some(0.5), Some(1.0)]),
        ("[0,5 1]", &[None, None]),
        ("1", &[None, None]),
    ] {
        let numbers = read_numbers(Some(&json!(cell)), expected.len());
        assert_eq!(Vec::from_iter(numbers.iter().map(ResponseNumber::get)), expected, "{cell}");

        let sent = numbers.iter().map(ResponseNumber::to_entry).collect();
        assert_eq!(read_numbers(Some(&sent), expected.len()), numbers, "{cell}");
    }
}
