//! Tests that shared n-grams are found in any context, and compares the results with plain Python.

use std::collections::BTreeMap;
use std::process::Command;

use super::*;

const WONDERS: &str = "Which of the seven wonders of the world is still standing, and where?";

fn search(rule: ContaminationRule, prompts: &[&str], text: &str) -> Option<Contamination> {
    Prompts::new(rule, prompts).searcher().search(text)
}

#[test]
fn seven_consecutive_shared_words_count_as_contamination() {
    let prompts = ["", "short", WONDERS, "Is the seven wonders of the world is a film?"];
    let found =
        search(ContaminationRule::default(), &prompts, "is it true? THE SEVEN-WONDERS (of the world) is a  great film")
            .unwrap();

    let pairs: Vec<_> = found
        .matches
        .iter()
        .map(|found_match| (found_match.prompt, found_match.words, found_match.ngram.as_str()))
        .collect();
    let both = "the seven wonders of the world is";
    assert_eq!((pairs, found.more), (vec![(3, 7, both), (2, 7, both)], false));
    assert!((found.matches[1].covered - 7.0 / 13.0).abs() < 1e-9);

    for text in ["the seven wonders of the world", "the seven wonders of world is still standing", "", "short"] {
        assert_eq!(search(ContaminationRule::default(), &prompts, text), None, "{text}");
    }
    assert_eq!(search(ContaminationRule::default(), &[], WONDERS), None);
}

#[test]
fn rules_can_require_longer_ngrams_or_more_coverage() {
    let thirteen = ContaminationRule { ngram: 13, covered: 0.0 };
    assert_eq!(search(thirteen, &[WONDERS], WONDERS).unwrap().matches[0].words, 13);
    assert_eq!(search(thirteen, &[WONDERS], &WONDERS.replace("where", "why")), None);

    let half = ContaminationRule { ngram: 2, covered: 0.5 };
    assert_eq!(search(half, &[WONDERS], "which of, seven wonders"), None);
    let found = search(half, &["of the world", WONDERS], "which of, the seven, still standing, the world is").unwrap();
    let covered: Vec<_> =
        found.matches.iter().map(|found_match| (found_match.prompt, (found_match.covered * 13.0).round())).collect();
    assert_eq!(covered, [(0, 13.0), (1, 10.0)]);
}

#[test]
fn the_best_match_is_found_among_many_similar_prompts() {
    let instructions = "Answer the following question with one of the letters below:";
    let prompts: Vec<String> =
        (0..1000).map(|index| format!("{instructions} what is number {index} times three")).collect();
    let prompts = Prompts::new(ContaminationRule::default(), &prompts);

    let found = prompts.searcher().search(&format!("{instructions} what is number 777 plus three")).unwrap();
    assert_eq!((found.matches[0].words, found.more), (13, true));
    assert!(found.matches.len() < 200 && found.matches.iter().any(|found_match| found_match.prompt == 777));

    // a hundred thousand repetitions of a word take no longer than other text
    let same = "same ".repeat(100_000);
    for covered in [0.0, 0.5] {
        let found = search(ContaminationRule { covered, ..ContaminationRule::default() }, &[&same], &same).unwrap();
        assert_eq!((found.matches.len(), found.matches[0].words), (1, 13));
    }
}

/// Reports that a test is skipped because a tool is missing. In CI the test fails: `scripts/deps.sh` installs the tools.
#[expect(clippy::disallowed_methods, reason = "CI sets this variable")]
fn skip(reason: &str) {
    assert!(std::env::var("CI").as_deref() != Ok("true"), "{reason}");
    eprintln!("SKIPPED: {reason}");
}

mod slow {
    use super::*;

    /// Compares 10,000 random training prompts for each rule with a few lines of Python, which implement the
    /// published rule.
    #[test]
    fn matches_agree_with_the_python_reference() {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests-data/ngrams.py");
        for &ngram in fuzz::by_depth(&[7][..], &[7, 13, 3]) {
            let output = match Command::new("python3").args([script, "1", "10000", &ngram.to_string()]).output() {
                Ok(output) => output,
                Err(error) => return skip(&format!("there is no python3: {error}")),
            };
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));

            let mut lines = output.stdout.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
            let prompts: Vec<String> = serde_json::from_slice(lines.next().unwrap()).unwrap();
            let indices = [0.0, 0.5].map(|covered| Prompts::new(ContaminationRule { ngram, covered }, &prompts));
            let mut searchers = indices.each_ref().map(Prompts::searcher);
            let mut contaminated = 0;

            for line in lines {
                let (text, longest, pairs): (String, usize, BTreeMap<usize, (u32, u32)>) =
                    serde_json::from_slice(line).unwrap();
                let share = |(covered, words): (u32, u32)| f64::from(covered) / f64::from(words);
                let pairs: BTreeMap<usize, f64> =
                    pairs.into_iter().map(|(prompt, counts)| (prompt, share(counts))).collect();

                let [any, half] = searchers.each_mut().map(|searcher| searcher.search(&text));
                assert_eq!(any.as_ref().map_or(0, |found| found.matches[0].words), longest, "{text:?}");
                let by_prompt = |found: &Contamination| -> BTreeMap<usize, f64> {
                    found.matches.iter().map(|found_match| (found_match.prompt, found_match.covered)).collect()
                };
                let found = any.as_ref().map(by_prompt).unwrap_or_default();
                let more = any.is_some_and(|found| found.more);
                assert!(found == pairs || more && found.keys().all(|prompt| pairs.contains_key(prompt)), "{text:?}");

                let mostly_covered: BTreeMap<usize, f64> =
                    pairs.into_iter().filter(|(_, covered)| *covered > 0.5).collect();
                assert_eq!(half.as_ref().map(by_prompt).unwrap_or_default(), mostly_covered, "{text:?}");
                contaminated += usize::from(longest > 0);
            }
            assert!((500..10_000).contains(&contaminated), "{contaminated} are contaminated");
        }
    }
}
