//! Tests the optimum by its definition: the gradient vanishes, and no head nearby is better.

use super::*;

const SMOOTH_LOSSES: [Loss; 4] = [
    Loss::BradleyTerry { temperature: 1.0 },
    Loss::BradleyTerry { temperature: 2.5 },
    Loss::MarginSquare,
    Loss::CrossEntropy,
];

/// Returns random pairs. The first feature mostly tells which response is better; the features have very different
/// scales.
fn random_pairs(count: usize, width: usize) -> PreferencePairs {
    let mut rng = fastrand::Rng::with_seed(count as u64);
    let mut pairs = PreferencePairs::default();
    for _ in 0..count {
        let mut features = || (0..width).map(|i| (rng.f32() - 0.5) * 10f32.powi(i as i32 % 4 - 1)).collect::<Vec<_>>();
        let [mut chosen, rejected] = [features(), features()];
        chosen[0] += 0.05;
        let lengths = [rng.usize(1..9), rng.usize(1..9)];
        let margin = f64::from(rng.u8(0..3)) / 4.0;
        assert!(pairs.push(PreferencePair { features: [&chosen, &rejected], lengths, margin, prompt: rng.u64(..) }));
    }
    pairs
}

fn judge(pairs: &PreferencePairs, objective: &Objective, folds: usize) -> Result<Judgement, Error> {
    CrossValidation::new(pairs, folds, &|_| ())?.judge(objective)
}

fn distance(a: &[f64], b: &[f64]) -> f64 {
    let squares = |values: &mut dyn Iterator<Item = f64>| values.map(|value| value * value).sum::<f64>();
    (squares(&mut a.iter().zip(b).map(|(a, b)| a - b)) / squares(&mut b.iter().copied())).sqrt()
}

/// Computes the objective directly, with features that are divided by their standard deviations.
fn value(pairs: &PreferencePairs, objective: &Objective, weight: &[f64]) -> f64 {
    let indices: Vec<usize> = (0..pairs.len()).collect();
    let scaled = ScaledPairs::new(pairs, &indices);
    let ones = scaled.scaled(vec![1.0; weight.len()]);
    let squared_norm: f64 = weight.iter().zip(ones).map(|(weight, scale)| (weight / scale).powi(2)).sum();

    let costs = indices.iter().map(|&pair| {
        let rewards = pairs.rewards(pair, weight);
        objective.loss.cost(rewards, scaled.margin(pair)).centred(rewards, objective.centring).value
    });
    costs.sum::<f64>() / pairs.len() as f64 + objective.l2 / 2.0 * squared_norm
}

#[test]
fn the_gradient_vanishes_with_few_pairs_and_with_many() {
    for (count, width) in [(40, 150), (900, 30)] {
        let pairs = random_pairs(count, width);
        for loss in SMOOTH_LOSSES {
            for (l2, centring) in [(1e-3, 0.0), (1.0, 0.0), (0.1, 0.01)] {
                let objective = Objective { loss, l2, centring };
                let indices = Vec::from_iter(0..count);
                let scaled = ScaledPairs::new(&pairs, &indices);
                let exact = SmoothProblem { pairs: &scaled, objective: &objective }.solve(0.0).unwrap();
                assert!(exact.residual < 1e-9, "{objective:?}: {:e}", exact.residual);
                assert!(distance(&optimum(&scaled, &objective).unwrap().weight, &exact.weight) < MAX_ERROR);
                let head = FittedHead { weight: scaled.scaled(exact.weight), ..exact };

                let best = value(&pairs, &objective, &head.weight);
                for feature in 0..width {
                    let mut other = head.weight.clone();
                    let step = 1e-3 * 10f64.powi(1 - feature as i32 % 4);
                    for step in [step, -2.0 * step] {
                        other[feature] += step;
                        assert!(value(&pairs, &objective, &other) > best, "{objective:?}: feature {feature}");
                    }
                }
            }
        }
    }
}

#[test]
fn derivatives_match_finite_differences() {
    for loss in SMOOTH_LOSSES {
        for rewards in [[0.3, -0.7], [-4.0, 6.0], [30.0, -30.0], [-2.0, -2.5]] {
            let cost = |chosen: f64, rejected: f64| {
                let rewards = [rewards[0] + chosen, rewards[1] + rejected];
                loss.cost(rewards, 0.5).centred(rewards, 0.3)
            };
            let here = cost(0.0, 0.0);
            let step = 1e-5;
            let assert_close =
                |a: f64, b: f64| assert!((a - b).abs() < 1e-6 * a.abs().max(1.0), "{loss}, {rewards:?}: {a} {b}");

            assert_close(here.slope[0], (cost(step, 0.0).value - cost(-step, 0.0).value) / (2.0 * step));
            assert_close(here.slope[1], (cost(0.0, step).value - cost(0.0, -step).value) / (2.0 * step));
            assert_close(here.curvature[0], (cost(step, 0.0).slope[0] - cost(-step, 0.0).slope[0]) / (2.0 * step));
            assert_close(here.curvature[1], (cost(0.0, step).slope[0] - cost(0.0, -step).slope[0]) / (2.0 * step));
            assert_close(here.curvature[2], (cost(0.0, step).slope[1] - cost(0.0, -step).slope[1]) / (2.0 * step));
        }
    }
}

#[test]
fn the_hinge_fit_is_optimal_within_its_reported_gap() {
    let pairs = random_pairs(60, 20);
    let objective = Objective { loss: Loss::Hinge, l2: 0.05, centring: 0.0 };
    let head = fit(&pairs, &objective).unwrap();
    assert!(head.is_optimal && head.residual < 1e-5);

    let best = value(&pairs, &objective, &head.weight);
    let mut rng = fastrand::Rng::with_seed(3);
    for _ in 0..1000 {
        let other: Vec<f64> = head.weight.iter().map(|weight| weight * (1.0 + 0.02 * (rng.f64() - 0.5))).collect();
        assert!(value(&pairs, &objective, &other) > best - head.residual - 1e-7);
    }

    let centred = fit(&pairs, &Objective { centring: 0.1, ..objective }).unwrap_err();
    assert!(centred.to_string().contains("cannot be used with hinge"));
}

#[test]
fn the_hinge_fit_gives_a_head_with_any_penalty() {
    let pairs = random_pairs(300, 8);
    for l2 in [1e-12, 1e-6, 1e-3, 1e6] {
        let head = fit(&pairs, &Objective { loss: Loss::Hinge, l2, centring: 0.0 }).unwrap();
        let right = (0..300).map(|pair| pairs.rewards(pair, &head.weight)).filter(|[a, b]| a > b).count();
        assert!(right > 220, "{l2}: {right}");
    }
}

#[test]
fn a_head_has_the_same_bits_with_any_number_of_threads() {
    let pairs = random_pairs(1100, 37);
    for loss in [SMOOTH_LOSSES[0], Loss::CrossEntropy, Loss::Hinge] {
        let objective = Objective { loss, l2: 0.1, centring: 0.0 };
        let [one, three] = [1, 3].map(|threads| {
            let pool = rayon::ThreadPoolBuilder::new().num_threads(threads).build().unwrap();
            pool.install(|| (fit(&pairs, &objective), judge(&pairs, &objective, 3)))
        });
        assert_eq!(one, three);
    }
}

#[test]
fn the_chosen_penalty_is_strong_for_few_pairs_and_weak_for_many() {
    let default = Objective { loss: SMOOTH_LOSSES[0], l2: 0.1, centring: 0.0 };
    let choose = |pairs| CrossValidation::new(pairs, 5, &|_| ()).unwrap().choose_l2(&default).unwrap();
    let few = random_pairs(60, 300);
    let many = random_pairs(600, 4);
    assert!(choose(&few).l2 > 0.1 && choose(&many).l2 < 0.1);

    for pairs in [&few, &many] {
        assert!(judge(pairs, &choose(pairs), 5).unwrap().loss < judge(pairs, &default, 5).unwrap().loss);
    }
}

#[test]
fn heads_are_evaluated_on_held_out_pairs() {
    let objective = Objective { loss: SMOOTH_LOSSES[0], l2: 0.01, centring: 0.0 };
    // more features than pairs: each head is right about all pairs that it was fitted to
    let pairs = random_pairs(400, 4);

    let mut noise = PreferencePairs::default();
    let mut rng = fastrand::Rng::with_seed(5);
    for _ in 0..200 {
        let features = [(); 2].map(|()| (0..300).map(|_| rng.f32()).collect::<Vec<_>>());
        assert!(noise.push(PreferencePair {
            features: [&features[0], &features[1]],
            lengths: [1, 2],
            margin: 0.0,
            prompt: rng.u64(..)
        }));
    }

    let judgement = judge(&pairs, &objective, 5).unwrap();
    assert!(judgement.accuracy.share > 0.8, "{judgement:?}");

    let judgement = judge(&noise, &objective, 5).unwrap();
    assert!((judgement.accuracy.share - 0.5).abs() < 4.0 * judgement.accuracy.error, "{judgement:?}");
    assert_eq!((judgement.shorter_wins, judgement.longer_wins.share), (Proportion { share: 1.0, error: 0.0 }, 0.0));
    assert_eq!(judgement.differences.counts.iter().sum::<usize>(), 200);
    assert_eq!(judge(&random_pairs(3, 2), &objective, 5).unwrap_err(), Error::TooFew { found: 3, least: 5 });
}

#[test]
fn repeated_prompts_do_not_leak_across_folds() {
    let objective = Objective { loss: SMOOTH_LOSSES[0], l2: 0.01, centring: 0.0 };
    let mut rng = fastrand::Rng::with_seed(7);
    let mut noise = PreferencePairs::default();
    for prompt in 0..150 {
        let features = [(); 2].map(|()| (0..300).map(|_| rng.f32()).collect::<Vec<_>>());
        for _ in 0..4 {
            assert!(noise.push(PreferencePair {
                features: [&features[0], &features[1]],
                lengths: [1, 2],
                margin: 0.0,
                prompt
            }));
        }
    }
    let Proportion { share, error } = judge(&noise, &objective, 5).unwrap().accuracy;
    assert!((share - 0.5).abs() < 4.0 * error && (0.03..0.05).contains(&error), "{share} {error}");
}

#[test]
fn losses_parse_by_name_and_non_convex_ones_are_refused() {
    for name in ["bradley-terry", "margin-mse", "cross-entropy", "hinge"] {
        assert_eq!(name.parse::<Loss>().unwrap().to_string(), name);
    }
    for name in ["focal", "focal-penalty", "tempered-log"] {
        let error = name.parse::<Loss>().unwrap_err().to_string();
        assert!(error.starts_with(name) && error.contains("not convex") && error.contains("hinge"), "{error}");
    }
    assert!("mse".parse::<Loss>().unwrap_err().to_string().contains("not a known loss"));
}

#[test]
fn invalid_objectives_and_degenerate_pairs_are_refused() {
    let objective = Objective { loss: SMOOTH_LOSSES[0], l2: 0.0, centring: 0.0 };
    assert!(fit(&random_pairs(3, 2), &objective).unwrap_err().to_string().contains("above 0"));
    assert_eq!(
        fit(&PreferencePairs::default(), &Objective { l2: 1.0, ..objective }).unwrap_err(),
        Error::TooFew { found: 0, least: 1 }
    );

    let mut pairs = random_pairs(3, 2);
    assert!(
        !pairs.push(PreferencePair { features: [&[1.0], &[2.0]], lengths: [1, 1], margin: 0.0, prompt: 0 }),
        "other features"
    );

    // the features are identical
    let mut same = PreferencePairs::default();
    assert!(same.push(PreferencePair { features: [&[1.0], &[1.0]], lengths: [1, 1], margin: 0.0, prompt: 0 }));
    assert!(fit(&same, &Objective { l2: 1.0, ..objective }).unwrap_err().to_string().contains("the best head is 0"));
}
