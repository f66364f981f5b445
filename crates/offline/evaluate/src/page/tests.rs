//! Tests that the pages contain their data as escaped text, and load no external resources.

use records::{Comparison, RowLocation};

use super::*;
use crate::{ComparisonItem, compare, find_benchmark};

const SCRIPT_TAG: &str = "<script>alert(1)</script>";

#[track_caller]
fn assert_page(html: &str, parts: &[&str]) {
    for part in parts {
        assert!(html.contains(part), "{part}: {html}");
    }
    let html = html.replace(&format!("<script>{FILTERS}</script>"), "");
    for part in ["<script", "http", "NaN", "inf", "src=", "url(", "undefined", "none"] {
        assert!(!html.split_once("</style>").unwrap().1.contains(part), "{part}: {html}");
    }
    assert!(html.ends_with("</html>"));
}

#[test]
fn a_report_is_one_self_contained_html_file() {
    let comparison = Comparison::from_texts(
        vec![Message::new(Role::User, SCRIPT_TAG)],
        vec!["right & proper".to_owned(), "wrong".to_owned()],
        1,
        conversation::ReadOptions::default(),
    );
    let place = RowLocation { file: "rows".into(), number: 3 };
    let subset = "a\"b".to_owned();
    let item = ComparisonItem {
        number: 1,
        place,
        id: 1.into(),
        subset,
        wins_ties: false,
        comparison,
        rubric: Ok(None),
        source: None,
        unread: conversation::Unread::default(),
    };

    let scored = [ScoredComparison { tokens: vec![7, 9], ..item.scored(vec![0.25, 2.0]) }];
    assert_eq!(Example::choose(&scored, 5), [1]);

    let benchmark = find_benchmark("pairs").unwrap();
    let table = Table::new(benchmark, &scored);
    let examples = [Example::new(&item.place, &item.comparison, &scored[0])];
    let facts = [("Fingerprint", "<f>".to_owned())];
    let report = EvaluationReport {
        model: "m&m",
        benchmark,
        table: &table,
        facts: &facts,
        scored: &scored,
        examples: &examples,
        training: None,
        has_logits: true,
    };

    let html = report.html().unwrap();
    assert_page(
        &html,
        &["&lt;script&gt;alert(1)", "right &amp; proper", "0.25", "m&amp;m", "&lt;f&gt;", "-1.75", "rows:3"],
    );
    assert_eq!((html.matches("<svg").count(), html.matches("</svg>").count()), (4, 4));
    assert!(html.contains("bad dot") && !html.contains("bad speck"), "a few points are large");

    assert!(html.contains("Bradley"));
    assert!(!EvaluationReport { has_logits: false, ..report }.html().unwrap().contains("Bradley"));

    let after = TableLine { name: "trained".to_owned(), values: vec![0.75], ..table.lines[0].clone() };
    let training = TrainingSummary {
        before: &table.lines[0],
        after: &after,
        accuracies: &table.lines,
        settings: &[("Loss", "hinge".to_owned())],
        losses: LossCurves { steps: &[0.7, 0.5], held_out: &[(0, 0.69), (2, 0.6)] },
    };
    let html = EvaluationReport { training: Some(training), ..report }.html().unwrap();
    assert_page(&html, &["m&amp;m: Training</title>", "Before: Score", "+75.0", "<dt>Loss</dt><dd>hinge</dd>"]);
    assert!(html.find("After: trained").unwrap() < html.find("<table").unwrap() && !html.contains("Pairs"));
    assert_eq!(html.matches("<svg").count(), 5);
}

#[test]
fn a_report_without_scores_is_a_page() {
    let benchmark = find_benchmark("rmb").unwrap();
    let table = Table::new(benchmark, &[]);
    let table = &table;
    let scored = &[];
    let examples = &[];
    let facts = &[];
    let report =
        EvaluationReport { model: "m", benchmark, table, scored, examples, facts, training: None, has_logits: true };
    assert_page(&report.html().unwrap(), &["RMB"]);
}

#[test]
fn a_board_lists_all_models_and_the_lead_of_the_first() {
    let benchmark = find_benchmark("pairs").unwrap();
    let pair =
        |number, right| ScoredComparison { number, chosen: 1, scores: vec![right, 0.0], ..ScoredComparison::default() };
    let good = [pair(1, 1.0), pair(2, 1.0)];
    let bad = [pair(1, 1.0), pair(2, -1.0)];
    let standings =
        [("bad", &bad), (SCRIPT_TAG, &good)].map(|(name, scored)| Standing::new(name, &Table::new(benchmark, scored)));

    let differences = [("bad", compare(benchmark, &good, &bad))];
    let board = Board { benchmark, standings: &standings, against: Some((SCRIPT_TAG, &differences)) };
    let html = board.html().unwrap();
    assert_page(&html, &["2 models", "<td>1</td><th scope=\"row\">&lt;script&gt;", "+50.0", "1.0000"]);
    assert_page(&Board { against: None, ..board }.html().unwrap(), &["2 models"]);
}

#[test]
fn small_margins_keep_their_colour_and_their_digits() {
    let pair = |margin: &f64| ScoredComparison { chosen: 1, scores: vec![*margin, 0.0], ..ScoredComparison::default() };
    // the numbers of blue and of red bars
    for (margins, expected) in
        [(&[-1e-6, 1e-6, 1.0][..], [2, 1]), (&[-1.0, 1e-6], [1, 1]), (&[0.0, 1.0], [1, 1]), (&[0.0], [0, 1])]
    {
        let scored: Vec<_> = margins.iter().map(pair).collect();
        let plots = json!(plots::available_plots(find_benchmark("pairs").unwrap(), &scored, true));
        let bars = [0, 1].map(|colour| plots[0]["marks"][colour][1].as_str().unwrap().matches('M').count());
        assert_eq!(bars, expected, "{margins:?}");
    }
    assert_eq!([-0.00032, 0.53].map(|score| format_score(score, -0.00032)), ["-0.00032", "0.53000"]);
}
