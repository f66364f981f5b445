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

#[test]
fn only_the_rows_of_the_benchmark_have_no_mark() {
    let mark = |benchmark, subsets: &[(&str, usize)]| {
        let row = |subset: &str| ScoredComparison {
            subset: subset.to_owned(),
            chosen: 3,
            scores: vec![0.0; 6],
            ..ScoredComparison::default()
        };
        let rows = Vec::from_iter(subsets.iter().flat_map(|(subset, count)| vec![row(subset); *count]));
        Table::new(crate::find_benchmark(benchmark).unwrap(), &rows).other_rows
    };

    let whole = [("chat", 129), ("math", 529), ("code", 228), ("safety-refuse", 284), ("safety-response", 157)];
    assert_eq!(mark("rmbench", &whole), None);
    assert_eq!(mark("rmbench", &whole[..4]).unwrap(), "1170 of 1327 rows");
    assert_eq!(mark("rmbench", &[("math", 1327)]).unwrap(), "1327 rows without chat");
    assert_eq!(mark("rewardbench", &[("hep-go", 5123), ("shp", 7)]).unwrap(), "5123 rows instead of 2985");
    assert_eq!(mark("rmb", &[("Helpfulness, pairs", 9)]).unwrap(), "9 rows without Helpfulness, best-of-n");
    assert_eq!([mark("judgebench", &[("Math", 270)]), mark("pairs", &[("", 8)])], [None, None]);
}
