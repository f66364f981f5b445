//! Tests the accuracies against an enumeration of all subsets.

use fastrand::Rng;

use super::*;

/// Returns questions with up to nine samples, and with many ties.
fn random_questions(rng: &mut Rng) -> Vec<Vec<Sample>> {
    let sample = |rng: &mut Rng| Sample {
        is_right: rng.bool(),
        score: rng.choice([-1.5, -0.0, 0.0, 0.25, 3.0]),
        bytes: rng.usize(..4),
    };
    (0..5).map(|_| (0..rng.usize(1..10)).map(|_| sample(rng)).collect()).collect()
}

fn enumerate(questions: &[Vec<Sample>], k: usize, key: fn(&Sample) -> f64) -> f64 {
    let mean = |values: Vec<f64>| values.iter().sum::<f64>() / values.len() as f64;
    let of_subset = |samples: &[Sample], subset: u32| {
        let chosen = Vec::from_iter((0..samples.len()).filter(|bit| subset >> bit & 1 == 1).map(|bit| samples[bit]));
        let winners = chosen.iter().filter(|sample| chosen.iter().all(|other| key(other) <= key(sample)));
        mean(winners.map(label).collect())
    };
    let of_question = |samples: &Vec<Sample>| {
        let subsets = (0..1_u32 << samples.len()).filter(|subset| subset.count_ones() as usize == k.min(samples.len()));
        mean(subsets.map(|subset| of_subset(samples, subset)).collect())
    };
    mean(questions.iter().map(of_question).collect())
}

fn results_of(questions: &[Vec<Sample>], are_relative: bool) -> BestOfN {
    let questions = (0..).zip(questions).map(|(id, samples)| Question { id, samples: samples.clone() });
    BestOfN::new("reward", &Vec::from_iter(questions), are_relative)
}

fn label(sample: &Sample) -> f64 {
    f64::from(u8::from(sample.is_right))
}

/// Returns questions with a right and a wrong sample, of which the reward ranks the first `wins` rightly.
fn pairs(count: usize, wins: usize) -> BestOfN {
    let sample = |is_right, score| Sample { is_right, score: Some(score), bytes: 0 };
    let question = |number| vec![sample(true, if number < wins { 1.0 } else { -1.0 }), sample(false, 0.0)];
    results_of(&Vec::from_iter((0..count).map(question)), false)
}

#[test]
fn each_accuracy_is_the_mean_over_all_subsets_in_any_order() {
    for seed in 0..200 {
        let rng = &mut Rng::with_seed(seed);
        let mut questions = random_questions(rng);
        let results = results_of(&questions, false);

        for point in &results.curve {
            let keys: [fn(&Sample) -> f64; 3] = [|sample| sample.score.unwrap(), |sample| sample.bytes as f64, label];
            let expected = keys.map(|key| enumerate(&questions, point.k, key));
            let found = [point.accuracy, point.longest, point.best_possible];
            assert!(found.iter().zip(expected).all(|(a, b)| (a - b).abs() < 1e-12), "seed {seed}: {point:?}");
        }

        for samples in &mut questions {
            rng.shuffle(samples);
        }
        assert_eq!(results_of(&questions, false), results, "seed {seed}");
    }
}

#[test]
fn a_lost_score_never_raises_an_accuracy_and_leaves_chance_as_it_is() {
    for seed in 0..200 {
        let rng = &mut Rng::with_seed(seed);
        let mut questions = random_questions(rng);
        let complete = results_of(&questions, false);
        for sample in questions.iter_mut().flatten() {
            sample.score.take_if(|_| rng.u8(..3) == 0);
        }

        let curve = results_of(&questions, false).curve;
        assert!((curve[0].accuracy - complete.curve[0].accuracy).abs() < 1e-12, "seed {seed}");
        assert!(curve.iter().zip(&complete.curve).all(|(a, b)| a.accuracy < b.accuracy + 1e-12), "seed {seed}");
    }
}

#[test]
fn k_doubles_up_to_the_largest_question_unless_scores_are_relative() {
    let questions = [3, 6].map(|size| vec![Sample { is_right: true, score: None, bytes: 0 }; size]);
    let sizes = |are_relative| {
        Vec::from_iter(results_of(&questions, are_relative).curve.iter().map(|point| (point.k, point.questions)))
    };
    assert_eq!(sizes(false), [(1, 2), (2, 2), (4, 1), (6, 1)]);
    assert_eq!(sizes(true), [(1, 2), (6, 1)]);
}

#[test]
fn only_a_clear_lead_beats_chance() {
    for (wins, verdict) in [(70, "beats chance: +20.0"), (55, "does not beat chance clearly"), (50, "not beat chance:")]
    {
        assert!(pairs(100, wins).verdict().contains(verdict), "{}", pairs(100, wins).verdict());
    }
}

#[test]
fn rewards_are_compared_only_on_the_same_samples() {
    let difference = pairs(100, 70).compare(&pairs(100, 50)).unwrap();
    assert_eq!((difference.score.value, difference.better, difference.worse), (0.2, 20, 0));
    assert_eq!(pairs(100, 70).compare(&pairs(99, 50)), None);
}
