//! Tests that the outputs of a head are the sums of the ranks' partial results.

use super::*;

#[test]
fn each_output_is_the_sum_of_the_ranks_parts() {
    // three outputs, rows of four numbers, two ranks
    let weight: Vec<f32> = (1..=12).map(|w| w as f32).collect();
    let rows = Activations::new(vec![1.0, 10.0, 100.0, 1000.0, 1.0, 0.0, 0.0, -1.0], 4);
    let rank_partials = |columns| {
        let mut partials = Partials::empty(3);
        ScoreHead::linear(&weight, 3, columns).forward(&rows, &mut partials).unwrap();
        partials
    };

    let first = rank_partials(0..2);
    let second = rank_partials(2..4);
    assert_eq!(first.get(0).unwrap().values, [21.0, 65.0, 109.0]);
    assert_eq!(second.get(0).unwrap().values, [4300.0, 8700.0, 13100.0]);
    assert_eq!(second.get(1).unwrap().values, [-4.0, -8.0, -12.0]);

    let checksums = |partials: &Partials| partials.iter().map(|partial| partial.checksum).collect::<Vec<_>>();
    assert_eq!(checksums(&first), checksums(&second), "of the whole row, on every rank");
    assert_ne!(checksums(&first)[0], checksums(&first)[1]);
}

#[test]
fn each_rank_returns_its_columns_of_the_features() {
    let rows = Activations::new(vec![1.5, -10.0, 0.1, 4.0, 5.0, 6.0], 3);
    let rank_partials = |columns| {
        let mut partials = Partials::empty(3);
        ScoreHead::features(3, columns).forward(&rows, &mut partials).unwrap();
        partials
    };

    let first = rank_partials(0..1);
    let second = rank_partials(1..3);
    assert_eq!([first.get(0).unwrap().values, second.get(0).unwrap().values], [[1.5, 0.0, 0.0], [0.0, -10.0, 0.1]]);
    assert_eq!([first.get(1).unwrap().values, second.get(1).unwrap().values], [[4.0, 0.0, 0.0], [0.0, 5.0, 6.0]]);
    assert_eq!(first.get(1).unwrap().checksum, second.get(1).unwrap().checksum);
}
