//! Tests confidence intervals and the length-controlled score.

use super::*;
use crate::find_benchmark;

fn scored(number: u64, right: f64, tokens: [u32; 2]) -> ScoredComparison {
    ScoredComparison {
        number,
        chosen: 1,
        scores: vec![right, 0.0],
        tokens: tokens.into(),
        ..ScoredComparison::default()
    }
}

#[test]
fn confidence_intervals_match_the_binomial_distribution() {
    let rows: Vec<_> = (0..400).map(|row| scored(row, f64::from(u8::from(row % 4 > 0)), [1, 1])).collect();
    let table = Table::new(find_benchmark("pairs").unwrap(), &rows);

    // 0.75 with a standard error of sqrt(0.75 * 0.25 / 400)
    let [low, high] = table.lines[0].interval.unwrap();
    assert!((low - 0.7076).abs() < 0.01 && (high - 0.7924).abs() < 0.01, "{low} {high}");
    assert_eq!((table.score(), &*table.by_length), (0.75, &[][..]));
    assert_eq!(table, Table::new(find_benchmark("pairs").unwrap(), &rows));
}

#[test]
fn intervals_have_a_width_if_all_rows_of_a_subset_agree() {
    let row = |subset: &str, right| ScoredComparison { subset: subset.to_owned(), ..scored(1, right, [1, 1]) };
    let rows = [row("a", 1.0), row("a", 1.0), row("b", -1.0), row("b", -1.0)];
    let table = Table::new(find_benchmark("pairs").unwrap(), &rows);

    // Wilson's intervals for 2 of 4, 2 of 2 and 0 of 2
    let intervals = table.lines.iter().map(|line| format!("{:.3?}", line.interval.unwrap()));
    assert_eq!(intervals.collect::<Vec<_>>(), ["[0.150, 0.850]", "[0.342, 1.000]", "[0.000, 0.658]"]);
}

#[test]
fn subsets_that_differ_in_case_or_blanks_are_one() {
    let row = |subset: &str| ScoredComparison { subset: subset.to_owned(), ..scored(1, 1.0, [1, 1]) };
    let table = Table::new(find_benchmark("pairs").unwrap(), &[" Chat  hard", "chat hard", "CHAT HARD\t"].map(row));

    let lines: Vec<_> = table.lines.iter().map(|line| (&*line.name, line.rows)).collect();
    assert_eq!(lines, [("Score", 3), ("Chat hard", 3)]);
}

#[test]
fn length_control_cancels_a_bias_for_long_responses() {
    // the longer response always wins, and in three of four rows it is the right one
    let rows: Vec<_> =
        (0..100).map(|row| if row % 4 > 0 { scored(row, 1.0, [9, 5]) } else { scored(row, -1.0, [5, 9]) }).collect();
    let table = Table::new(find_benchmark("pairs").unwrap(), &rows);

    let lines: Vec<_> = table.by_length.iter().map(|line| (&*line.name, line.rows, line.values[0])).collect();
    let expected =
        [("Length-controlled", 100, 0.5), ("Right response longer", 75, 1.0), ("Right response shorter", 25, 0.0)];
    assert_eq!((table.score(), &lines[..]), (0.75, &expected[..]));
}

#[test]
fn an_empty_table_scores_zero() {
    for benchmark in &crate::BENCHMARKS {
        assert_eq!(Table::new(benchmark, &[]).score(), 0.0);
    }
}
