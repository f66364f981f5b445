//! Tests of verdicts and rewards, against numbers that were computed by hand.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use protocol::{LABEL_OUTPUTS, MAX_LABELS, Outputs, VOCAB_PARTS};
use serde_json::json;

use super::*;
use crate::{Judgement, Tally};

/// Returns the outputs of a model that gives the labels these probabilities in the whole vocabulary.
fn outputs(probabilities: &[f32]) -> Outputs {
    let mut values: Vec<f32> = probabilities.iter().map(|probability| probability.ln()).collect();
    values.resize(MAX_LABELS, 0.0);
    values.resize(LABEL_OUTPUTS, -(VOCAB_PARTS as f32).ln());
    Outputs { score: values.remove(0), others: values.into() }
}

fn tally(settings: &str, rubric: &serde_json::Value, responses: usize) -> Tally {
    let judge = Judge::parse(&format!("extends = 'default'\n{settings}")).unwrap();
    let input = group("a", &vec!["b"; responses]);
    ask(&judge, &encoder(LLAMA), &input, &rubric.to_string(), &Options::default()).unwrap().tally
}

fn judge(tally: &Tally, response: usize, answers: &[&[f32]]) -> Judgement {
    let outputs: Vec<_> = answers.iter().map(|answer| outputs(answer)).collect();
    let needed = tally.needed_questions(response);
    tally
        .judge(response, |question| {
            assert!(needed.contains(&question));
            outputs.get(question)
        })
        .unwrap()
}

#[track_caller]
fn assert_close(found: f32, expected: f32) {
    assert!((found - expected).abs() < 1e-5, "{found}, expected {expected}");
}

#[test]
fn a_reward_is_the_weighted_mean_or_sum_of_the_values() {
    let rubric = json!([
        {"name": "kind", "text": "a", "weight": 3},
        {"text": "b", "weight": -2},
        {"text": "c", "levels": ["low", "middle", "high"]},
        {"text": "d", "weight": 4, "options": [{"text": "x", "value": 10}, {"text": "y", "value": -10}]},
        {"text": "e", "weight": 0, "options": ["x", "y"]},
    ]);
    let answers: [&[f32]; 5] = [&[0.6, 0.2], &[0.1, 0.4], &[0.1, 0.1, 0.3], &[0.45, 0.05], &[0.3, 0.3]];

    let Judgement { reward, verdicts, .. } = judge(&tally("", &rubric, 1), 0, &answers);
    for (verdict, value) in verdicts.iter().zip([0.75, 0.2, 1.4, 8.0, 0.5]) {
        assert_close(verdict.value, value);
    }
    assert_close(reward.unwrap(), (3.0 * 0.75 - 2.0 * 0.2 + 0.7 + 4.0 * 0.9) / 8.0);
    assert_close(verdicts[0].label_mass, 0.8);
    assert_close(verdicts[0].logit.unwrap(), 3f32.ln());
    assert_close(verdicts[2].probabilities[2], 0.6);

    let fields = |index: usize| json!(verdicts[index]).as_object().unwrap().keys().cloned().collect::<Vec<_>>();
    assert_eq!(fields(0), ["name", "value", "label_mass", "probabilities", "logit"]);
    assert_eq!(fields(2), ["value", "label_mass", "probabilities"]);

    let sum = judge(&tally("formula = 'sum'", &rubric, 1), 0, &answers).reward;
    assert_close(sum.unwrap(), 3.0 * 0.75 - 2.0 * 0.2 + 1.4 + 4.0 * 8.0);
}

#[test]
fn penalties_alone_are_divided_by_their_magnitude() {
    let rubric = json!([{"text": "a", "weight": -1}, {"text": "b", "weight": -3}]);
    assert_close(judge(&tally("", &rubric, 1), 0, &[&[0.6, 0.2], &[0.25, 0.25]]).reward.unwrap(), -2.25 / 4.0);
}

#[test]
fn a_wording_can_make_the_logit_the_value() {
    let tally = tally(&format!("[yes_no]\n{}\nlabels = ['1', '0']\nvalue = 'logit'", FORMS[0]), &json!("a"), 1);
    assert_close(judge(&tally, 0, &[&[0.1, 0.4]]).reward.unwrap(), -4f32.ln());
}

#[test]
fn a_low_mass_leaves_the_verdicts_but_no_reward() {
    let rubric = json!(["a", {"name": "tone", "text": "b"}]);
    let answers: [&[f32]; 2] = [&[0.6, 0.2], &[0.03, 0.01]];

    let Judgement { reward, verdicts, .. } = judge(&tally("", &rubric, 1), 0, &answers);
    let expected = "the labels [\"Yes\", \"No\"] of criterion \"tone\" have a probability of 0.0400 together";
    assert_contains(&reward.unwrap_err().to_string(), expected);
    assert_close(verdicts[1].value, 0.75);
    assert_close(judge(&tally("min_mass = 0", &rubric, 1), 0, &answers).reward.unwrap(), 0.75);
}

#[test]
fn a_pair_is_judged_in_both_orders_against_each_other_response() {
    let tally = tally("", &json!([{"text": "a", "type": "pair"}, {"text": "b", "weight": 0}]), 3);
    assert_eq!([0, 1, 2].map(|response| tally.own_questions(response)), [0..3, 3..6, 6..9]);
    assert_eq!(tally.needed_questions(1), [3, 4, 5, 1, 8]);

    // 0 beats 1 with odds of 8 and of 2; against 2, the first position wins with odds of 3
    let single: &[f32] = &[0.5, 0.5];
    let answers =
        [single, &[0.8, 0.1], &[0.6, 0.2], single, &[0.2, 0.4], &[0.2, 0.2], single, &[0.6, 0.2], &[0.2, 0.2]];
    let Judgement { reward, verdicts, .. } = judge(&tally, 0, &answers);

    assert_close(reward.unwrap(), (0.8 + 0.5) / 2.0);
    assert_close(verdicts[0].logit.unwrap(), 4f32.ln() / 2.0);
    assert_close(verdicts[0].disagreement.unwrap(), (2.0 / 9.0 + 0.5) / 2.0);
    assert_close(verdicts[0].label_mass, 0.6);
    assert_close(verdicts[0].probabilities[1], 0.35);
    assert_close(judge(&tally, 1, &answers).reward.unwrap(), (0.2 + 0.5) / 2.0);
    assert_close(judge(&tally, 2, &answers).reward.unwrap(), 0.5);
}

#[test]
fn a_state_without_weights_has_the_reward_zero() {
    let input = Input::text("a".to_owned());
    let rubric = rubric(r#"[{"text": "b", "weight": 0}]"#);
    let subject = Subject { input: &input, rubric: Some(&rubric), is_state: true };
    let tally = default_judge().ask(&encoder(LLAMA), subject, &Options::default(), &|| true).unwrap().tally;
    assert_eq!(judge(&tally, 0, &[&[0.6, 0.2]]).reward, Ok(0.0));
}

#[test]
fn the_lowest_reward_has_the_worst_value_of_each_criterion() {
    let mixed =
        rubric(r#"[{"text": "a", "weight": 3}, {"text": "b", "weight": -2}, {"text": "c", "levels": [1, 2, 3]}]"#);
    assert_eq!(default_judge().lowest_reward(Some(&mixed)), Some(-0.5));
    assert_eq!(Judge::parse("extends = 'default'\nformula = 'sum'").unwrap().lowest_reward(Some(&mixed)), Some(-1.0));
    assert_eq!(unquoted("nemotron-principle").lowest_reward(None), None);

    let whole_question = "formula = 'sum'\n[rating]\nuser = '{{ response }} From 1 to 3?'\nlabels = ['1', '2', '3']";
    assert_eq!(Judge::parse(whole_question).unwrap().lowest_reward(None), Some(1.0));
}

/// Returns the rewards in a group in which a higher index always wins, and these comparisons have no verdict.
fn rewards_with_voids(rubric: &serde_json::Value, responses: usize, voids: &[[usize; 2]]) -> Vec<Option<f32>> {
    judge_with_voids(&tally("formula = 'sum'", rubric, responses), voids)
}

fn judge_with_voids(tally: &Tally, voids: &[[usize; 2]]) -> Vec<Option<f32>> {
    let [wins, loses] = [outputs(&[0.9, 0.1]), outputs(&[0.1, 0.9])];
    let answer = |question| {
        let pair = [tally.first_response(question), tally.topic(question).opponent.unwrap()];
        (!voids.contains(&pair)).then_some(if pair[0] > pair[1] { &wins } else { &loses })
    };
    (0..tally.responses()).map(|response| tally.judge(response, answer).ok()?.reward.ok()).collect()
}

#[test]
fn a_slip_is_left_out_and_costs_no_score() {
    let rewards = rewards_with_voids(&json!([{"text": "a", "type": "pair"}]), 4, &[[1, 2]]);
    for (reward, expected) in rewards.into_iter().zip([0.1, 0.5, 0.5, 0.9]) {
        assert_close(reward.unwrap(), expected);
    }
}

#[test]
fn a_response_gains_nothing_by_voiding_several_comparisons_and_its_opponents_keep_their_scores() {
    for weight in [1, -1] {
        let rubric = json!([{"text": "a", "type": "pair", "weight": weight}]);
        let honest = rewards_with_voids(&rubric, 6, &[]);

        for (response, choice) in (0..6).flat_map(|response| (0..64_u32).map(move |choice| (response, choice))) {
            let opponents = (0..6).filter(|opponent| *opponent != response && choice & (1 << opponent) != 0);
            let voids: Vec<_> = opponents.map(|opponent| [response, opponent]).collect();
            let mut rewards = rewards_with_voids(&rubric, 6, &voids);

            assert!(voids.len() < 2 || rewards.remove(response) < honest[response], "{voids:?}");
            assert!(rewards.iter().all(Option::is_some), "{voids:?}");
        }
    }
}

#[test]
fn an_honest_response_keeps_its_score_although_most_opponents_void_their_comparisons() {
    let voids: Vec<_> = (0..3).flat_map(|hostile| (0..5).map(move |other| [hostile, other])).collect();
    let rewards = rewards_with_voids(&json!([{"text": "a", "type": "pair"}]), 5, &voids);
    assert_eq!(rewards[..3], [None; 3]);
    assert_close(rewards[3].unwrap(), 0.1);
    assert_close(rewards[4].unwrap(), 0.9);
}

#[test]
fn the_best_of_eight_stays_first_although_the_judge_slips() {
    const GROUPS: usize = 1000;
    let tally = tally("", &json!([{"text": "a", "type": "pair"}]), 8);

    for percent in [5, 17] {
        let mut kept = 0;
        for group in 0..GROUPS {
            let questions = (0..8).flat_map(|first| (0..8).map(move |second| [first, second]));
            let hasher = BuildHasherDefault::<DefaultHasher>::default();
            let slips: Vec<_> = questions.filter(|pair| hasher.hash_one((group, pair)) % 100 < percent).collect();

            let rewards = judge_with_voids(&tally, &slips);
            kept += usize::from(rewards.iter().all(|reward| *reward <= rewards[7]));
        }
        println!("{percent} % slips: the best response is first in {kept} of {GROUPS} groups");
        assert!(kept * 10 >= GROUPS * 9);
    }
}
