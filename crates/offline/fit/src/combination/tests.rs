//! Tests calibrations against the conditions of their optimum.

use super::*;
use crate::logistic;

/// Returns groups with two useful parts of very different scales, a noisy copy, a misleading one and a constant one.
fn groups(seed: u64) -> Vec<RankedGroup> {
    let mut random = fastrand::Rng::with_seed(seed);
    let mut response = |quality: f32| {
        let [first, second, third, fourth] = [(); 4].map(|()| 3.0 * random.f32());
        vec![quality + first, 200.0 * (quality + second) - 50.0, quality + first + third, fourth - quality, 7.0]
    };
    (0..300)
        .map(|prompt| RankedGroup { scores: [1.0, 0.0, 0.0].map(&mut response).into(), chosen: 1, prompt })
        .collect()
}

fn sum(scalings: &[Scaling], scores: &[f32]) -> f64 {
    scalings.iter().zip(scores).map(|(part, score)| part.weight * (f64::from(*score) - part.offset) / part.scale).sum()
}

#[test]
fn no_weight_can_move_without_raising_the_loss() {
    for seed in 0..10 {
        let groups = groups(seed);
        let mut parts = [Calibration::Fit; 5];
        if seed % 2 == 1 {
            parts[2] = Calibration::Keep(Scaling { weight: 0.5, offset: 1.0, scale: 2.0, range: None });
        }
        let scalings = calibrate(&Vec::from_iter(&groups), &parts).unwrap();
        assert_eq!(
            (scalings[3].weight, scalings[4]),
            (0.0, Scaling { weight: 0.0, offset: 7.0, scale: 1.0, range: None })
        );

        for (index, part) in scalings.iter().enumerate().filter(|(index, _)| parts[*index] == Calibration::Fit) {
            let mut slope = OBJECTIVE.l2 * part.weight;
            for [chosen, rejected] in groups.iter().flat_map(RankedGroup::pairs) {
                let loses = logistic(sum(&scalings, rejected) - sum(&scalings, chosen));
                slope -= loses * f64::from(chosen[index] - rejected[index]) / part.scale / 600.0;
            }
            assert!(part.weight >= 0.0 && slope > -1e-6 && slope * part.weight < 1e-6, "{seed} {index}: {slope}");
        }
    }
}

#[test]
fn a_fit_beats_the_best_part_and_equal_weights_do_not() {
    let validate = |part| {
        let combine = |scalings: &[Scaling]| {
            let scalings = scalings.to_vec();
            move |scores: &[f32]| sum(&scalings, scores) as f32
        };
        cross_validate(&groups(0), &[part; 5], combine).unwrap()
    };

    let fitted = validate(Calibration::Fit);
    assert_eq!((fitted.pairs, fitted.prompts, fitted.parts[4]), (600, 300, 0.0));
    assert!(fitted.gain.share > 2.0 * fitted.gain.error, "{fitted:?}");
    let equal = validate(Calibration::Range(1.0));
    assert!(equal.gain.share < equal.gain.error, "{equal:?}");
}
