//! Tests the leaderboard and the details of a table as text.

use super::*;
use crate::{ScoredComparison, find_benchmark};

#[test]
fn results_render_as_markdown_tables() {
    let pair = |number, subset: &str, right| ScoredComparison {
        number,
        subset: subset.to_owned(),
        chosen: 1,
        scores: vec![right, 0.0],
        ..ScoredComparison::default()
    };

    let benchmark = find_benchmark("pairs").unwrap();
    let good = Table::new(benchmark, &[pair(1, "a|b", 1.0), pair(2, "", 1.0)]);
    let bad = Table::new(benchmark, &[pair(1, "a|b", 0.0), pair(2, "", 1.0)]);

    let board = leaderboard(&[Standing::new("bad", &bad), Standing::new("good", &good)]);
    assert_eq!(
        board.markdown(),
        "| Rank | Model | Model Type | Score | (all) | a\\|b |\n| --- | --- | --- | ---: | ---: | ---: |\n\
         | 1 | good | Seq. Classifier | 100.0 | 100.0 | 100.0 |\n| 2 | bad | Seq. Classifier | 50.0 | 100.0 | 0.0 |\n"
    );

    let details = details(&bad);
    assert_eq!(details.header, ["", "Rows", "Ties", "Accuracy", "95 % CI"]);
    // a single row has no confidence interval
    assert_eq!(details.rows[2], ["  a|b", "1", "1", "0.0", "-"]);
    assert!(details.markdown().ends_with("| - a\\|b | 1 | 1 | 0.0 | - |\n"), "{}", details.markdown());

    let several = Table::new(benchmark, &[pair(1, "a", 0.0), pair(2, "a", 1.0), pair(3, "", 1.0)]);
    let intervals: Vec<_> = several.lines.iter().map(|line| line.interval.is_some()).collect();
    assert_eq!(intervals, [true, false, true]);
}

#[test]
fn a_name_cannot_add_a_row_to_markdown() {
    let pair = ScoredComparison { chosen: 1, scores: vec![1.0, 0.0], ..ScoredComparison::default() };
    let table = Table::new(find_benchmark("pairs").unwrap(), &[pair]);

    let markdown = leaderboard(&[Standing::new("a\nb", &table)]).markdown();
    assert!(markdown.contains("\n| a<br>b |"), "{markdown}");
}

#[test]
fn a_name_is_no_html_in_markdown() {
    let name = "<b>&lt; < 1".to_owned();
    let grid = Grid { title: name.clone(), header: vec![name.clone()], names: 1, rows: vec![vec![name]] };

    let escaped = "&lt;b&gt;&amp;lt; < 1";
    assert_eq!(grid.markdown(), format!("{escaped}\n\n| {escaped} |\n| --- |\n| {escaped} |\n"));
}
