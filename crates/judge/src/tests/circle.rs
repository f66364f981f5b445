//! Tests of a judge that compares each response with its neighbours.

use protocol::{MAX_LABELS, Outputs};

use super::*;

const JUDGE: &str = "pairs = 'circle'\nformula = 'sum'\n[pair]\ntext = '{{ response_a }},{{ response_b }},'\n\
                     labels = ['1', '0']\nvalue = 'logit'";

/// Returns the number of questions and the rewards, for a model whose logits are the responses themselves.
fn judge_numbers(responses: &[&str]) -> (usize, Vec<f32>) {
    let judge = Judge::parse(JUDGE).unwrap();
    let Questionnaire { questions, tally } =
        ask(&judge, &encoder(LLAMA), &group("a", responses), "", &Options::default()).unwrap();
    assert_eq!(judge.size(None, responses.len()).unwrap().questions, questions.len());

    let mut outputs = Vec::new();
    for (response, first) in responses.iter().enumerate() {
        for question in tally.own_questions(response) {
            let topic = tally.topic(question);
            let second = responses[topic.opponent.unwrap()];
            assert_eq!(questions[question].as_ref().unwrap().text, format!("{first},{second},"));
            outputs
                .push(Outputs { score: first.parse().unwrap(), others: [second.parse().unwrap(); MAX_LABELS].into() });
        }
    }

    let rewards = (0..responses.len()).map(|response| {
        let judgement = tally
            .judge(response, |question| {
                assert!(tally.needed_questions(response).contains(&question));
                outputs.get(question)
            })
            .unwrap();
        judgement.reward.unwrap()
    });
    (questions.len(), rewards.collect())
}

#[test]
fn each_response_meets_two_neighbours_in_both_orders() {
    assert_eq!(judge_numbers(&["1", "2", "4", "8", "6"]), (10, vec![-3.0, -0.5, -1.0, 3.0, 1.5]));
    assert_eq!(judge_numbers(&["1", "2"]), (2, vec![-1.0, 1.0]));
    assert_eq!(judge_numbers(&["1"; 40]).0, 80);
}

#[test]
fn equal_responses_share_their_comparisons() {
    assert_eq!(judge_numbers(&["1", "2", "1", "8", "6"]).1, [-3.5, 1.0, -3.5, 4.5, 1.5]);
}
