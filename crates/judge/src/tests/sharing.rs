//! Tests of questions that share their ids, and of the size of a questionnaire.

use conversation::Truncate;
use protocol::common_prefix;

use super::*;

const RUBRIC: &str = r#"["Is kind", {"text": "Is better", "type": "pair"}, "Is kind", {"text": "Is good", "levels": ["a", "b"]},
    {"text": "語語語", "type": "pair"}]"#;

#[test]
fn shared_questions_have_the_ids_of_whole_ones() {
    let encoder = encoder(LLAMA);
    let judge = default_judge();
    let rubric = rubric(RUBRIC);
    let input =
        group(&"Why? ".repeat(10), &["the same", &"word after word. ".repeat(200), "", "the same", "the same, too"]);
    let subject = Subject { input: &input, rubric: Some(&rubric), is_state: false };

    for truncate in [Truncate::None, Truncate::Left, Truncate::Right] {
        let options = Options { max_length: Some(400), truncate, ..Options::default() };
        let whole = judge.ask(&encoder, subject, &options, &|| true).unwrap().questions;
        let shared = judge.ask_shared(&encoder, subject, &options, &|| true).unwrap().questions;

        assert_eq!(whole.len(), shared.len());
        for (whole, shared) in whole.into_iter().zip(shared.clone()) {
            assert_eq!(
                whole.map(|question| (question.encoded.ids, question.encoded.truncated_from, question.labels)),
                shared.map(|question| (question.ids.to_vec(), question.truncated_from, question.labels))
            );
        }

        let all_ids: Vec<_> = shared.iter().flatten().map(|question| &question.ids).collect();
        for first in &all_ids {
            for second in &all_ids {
                assert!((1..=common_prefix(&first.to_vec(), &second.to_vec())).contains(&first.shared_tokens(second)));
            }
        }
        // the first and the third criterion are equal
        assert_eq!(all_ids[0].shared_tokens(all_ids[1]), all_ids[0].tokens());
    }
}

#[test]
fn a_long_criterion_counts_only_for_its_own_questions() {
    let size = |first: &str| {
        let json = format!(r#"["{first}", "b", {{"text": "c", "type": "pair"}}]"#);
        default_judge().size(Some(&rubric(&json)), 4).unwrap()
    };
    assert_eq!(size(&"a".repeat(1001)).wording_bytes - size("a").wording_bytes, 4 * 1000);
    assert_eq!(size("a").questions_per_response, 2 + 2 * 3);
}

#[test]
fn a_paragraph_is_tokenized_once_wherever_it_is_cut() {
    let words = ["the ", "with ", "can ", "not ", "give ", "long ", "any ", "about ", "are ", "this ", "step "];
    let varied: String = (0..10_000_usize).map(|index| words[index.pow(2) % 10_007 % words.len()]).collect();

    for family in [LLAMA, "gemma2-v5"] {
        let encoder = encoder(family);
        for paragraph in [&varied, &words.concat().repeat(900)] {
            let mut questions = encoder.questions(&Options::default(), &|| true);
            for cut in 0..16 {
                questions.encode(&questions.accept_text(&paragraph[cut * 37..], "")).unwrap();
            }
            assert!(questions.tokenized_bytes() < 2 * paragraph.len(), "{family}: {}", questions.tokenized_bytes());
        }
    }
}
