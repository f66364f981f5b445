//! Reports in single HTML files without external resources: one model on a benchmark, with plots and the comparisons
//! that went most wrong; or many models side by side.

mod plots;

use std::fmt::Write as _;

use conversation::{Message, Role};
use minijinja::value::Serde;
use minijinja::{Environment, Error, Value, context};
use records::{Comparison, RowLocation};
use serde::Serialize;
use serde_json::json;

use crate::grid::{display_name, p_value, percent, signed};
use crate::scored::highest;
use crate::standing::{columns, ranked};
use crate::{
    Benchmark, BestOfN, Difference, Grid, Kind, ScoredComparison, Standing, Table, TableLine, criterion_lines,
};

/// The report of one model on a benchmark.
#[derive(Debug, Clone, Copy)]
pub struct EvaluationReport<'a> {
    /// The model's name.
    pub model: &'a str,
    /// The benchmark whose rules were applied.
    pub benchmark: &'a Benchmark,
    /// The results.
    pub table: &'a Table,
    /// All scores.
    pub scored: &'a [ScoredComparison],
    /// The comparisons to show in full.
    pub examples: &'a [Example],
    /// Names and values of the settings that the results depend on.
    pub facts: &'a [(&'a str, String)],
    /// The training run, if the comparisons were held out from one. The report then leads with it.
    pub training: Option<TrainingSummary<'a>>,
    /// True if scores are logits, so that a margin predicts the probability of being right.
    pub has_logits: bool,
}

/// The results of a training run.
#[derive(Debug, Clone, Copy, Serialize)]
pub struct TrainingSummary<'a> {
    /// The accuracy on held-out pairs when the run started.
    pub before: &'a TableLine,
    /// The accuracy of the trained model.
    pub after: &'a TableLine,
    /// All accuracies, with those of baselines.
    pub accuracies: &'a [TableLine],
    /// Names and values of the run's settings.
    pub settings: &'a [(&'a str, String)],
    /// The losses.
    #[serde(skip)]
    pub losses: LossCurves<'a>,
}

/// The losses during training.
#[derive(Debug, Clone, Copy)]
pub struct LossCurves<'a> {
    /// The loss of each step.
    pub steps: &'a [f64],
    /// Numbers of steps, and the loss of held-out pairs after them.
    pub held_out: &'a [(usize, f64)],
}

/// The report of several models side by side.
#[derive(Debug, Clone, Copy)]
pub struct Board<'a> {
    /// The benchmark whose rules were applied.
    pub benchmark: &'a Benchmark,
    /// The results of the models.
    pub standings: &'a [Standing],
    /// A model, and its differences from each of the others.
    pub against: Option<(&'a str, &'a [(&'a str, Difference)])>,
}

/// The report of one or more rewards on labelled samples.
#[derive(Debug, Clone, Copy)]
pub struct SamplesReport<'a> {
    /// The results of the rewards, on the same samples.
    pub results: &'a [BestOfN],
    /// The tables to show.
    pub grids: &'a [Grid],
    /// Names and values of the settings that the results depend on.
    pub facts: &'a [(&'a str, String)],
}

/// A comparison to be shown in full.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Example {
    /// The subset of the benchmark.
    subset: String,
    /// The position of its row in the data.
    place: String,
    margin: f64,
    is_right: bool,
    prompt: String,
    /// The best right response and the best wrong one, with their scores.
    responses: [(f64, String); 2],
    verdicts: Vec<ExampleVerdict>,
}

/// The values of a criterion for the two responses of an example.
#[derive(Debug, Clone, PartialEq, Serialize)]
struct ExampleVerdict {
    name: String,
    weight: String,
    values: [f32; 2],
    /// True if the criterion alone prefers a right response.
    is_right: bool,
}

/// Maximum length of a text, so that the file stays small enough for a browser.
const MAX_TEXT_CHARS: usize = 20_000;
/// Maximum number of tiles at the top of a page.
const MAX_TILES: usize = 8;

const PAGE: &str = include_str!("page.html");
const REPORT: &str = include_str!("report.html");
const BOARD: &str = include_str!("board.html");
const SAMPLES: &str = include_str!("samples.html");
const PLOTS: &str = include_str!("plots.html");
const FILTERS: &str = include_str!("filters.js");
const STYLE: &str = include_str!("page.css");

// === impl EvaluationReport ===

impl EvaluationReport<'_> {
    /// Renders the report as HTML.
    ///
    /// # Errors
    /// If its template fails.
    pub fn html(&self) -> Result<String, Error> {
        let Self { model, benchmark, table, scored, examples, facts, training, has_logits } = *self;
        let model = table.marked_name(model);
        let mut tiles: Vec<&TableLine> = table.headlines().collect();
        if tiles.len() > MAX_TILES {
            tiles.retain(|line| line.kind == Kind::Overall);
        }

        let lines: Vec<_> = table.lines.iter().filter(|line| line.kind != Kind::Overall).collect();
        let loss_plot = training.and_then(|training| plots::losses(training.losses));
        let plots: Vec<_> =
            loss_plot.into_iter().chain(plots::available_plots(benchmark, scored, has_logits)).collect();

        let heading = if training.is_some() { "Training" } else { benchmark.title };
        let body = json!({
            "heading": heading, "training": training, "model": model, "table": table, "tiles": tiles, "lines": lines,
            "plots": plots, "examples": examples, "facts": facts, "criteria": criterion_lines(scored),
            "comparisons": scored.len(), "filters": FILTERS,
        });
        render_page(&format!("{model}: {heading}"), REPORT, &body)
    }
}

// === impl Board ===

impl Board<'_> {
    /// Renders the report as HTML.
    ///
    /// # Errors
    /// If its template fails.
    pub fn html(&self) -> Result<String, Error> {
        let Self { benchmark, standings, against } = *self;
        let columns = columns(standings);

        // a value, and the share of models below it
        let cell = |standing: &Standing, column: &str| {
            let value = standing.value(column)?;
            let below = standings.iter().filter(|other| other.value(column) < Some(value)).count();
            Some((value, below as f64 / standings.len() as f64))
        };
        let row = |(rank, standing): (String, &Standing)| {
            let cells: Vec<_> = columns.iter().map(|column| cell(standing, column)).collect();
            json!({ "rank": rank, "model": standing.marked_name(), "kind": standing.kind, "cells": cells })
        };
        let rows: Vec<_> = ranked(standings).into_iter().map(row).collect();

        // the axis of differences reaches as far as the widest interval
        let widest =
            against.iter().flat_map(|(_, others)| *others).flat_map(|(_, difference)| difference.score.interval);
        let widest = widest.fold(0.01, |widest, value| value.abs().max(widest));

        let title = benchmark.title;
        let body = json!({
            "title": title, "columns": columns, "rows": rows, "against": against, "widest": widest,
        });
        render_page(title, BOARD, &body)
    }
}

// === impl SamplesReport ===

impl SamplesReport<'_> {
    /// Renders the report as HTML.
    ///
    /// # Errors
    /// If its template fails.
    pub fn html(&self) -> Result<String, Error> {
        let Self { results, grids, facts } = *self;
        let title = Vec::from_iter(results.iter().map(|result| result.model.as_str())).join(", ");
        let verdicts = Vec::from_iter(results.iter().map(BestOfN::verdict));
        let plots = Vec::from_iter(plots::best_of_k(results));
        let body = json!({ "title": title, "verdicts": verdicts, "plots": plots, "grids": grids, "facts": facts });
        render_page(&format!("{title}: best of n"), SAMPLES, &body)
    }
}

/// Renders a template and puts it into the page's frame.
fn render_page(title: &str, template: &str, body: &serde_json::Value) -> Result<String, Error> {
    let mut templates = Environment::new();
    templates.add_filter("percent", percent);
    templates.add_filter("signed", signed);
    templates.add_filter("chance", p_value);
    templates.add_filter("fixed", format_score);
    templates.add_filter("shown", |name: String| display_name(&name));

    let template = template.replace("{# plots #}", PLOTS);
    // the name's extension .html turns on escaping
    let body = Value::from_safe_string(templates.render_named_str("body.html", &template, Value::from(Serde(body)))?);
    templates.render_named_str(
        "page.html",
        PAGE,
        context! { title, style => Value::from_safe_string(STYLE.to_owned()), body },
    )
}

/// Formats a score with enough decimals to show its difference from another one.
fn format_score(score: f64, difference: f64) -> String {
    let decimals = if difference == 0.0 { 2.0 } else { (1.0 - difference.abs().log10().floor()).clamp(2.0, 20.0) };
    format!("{score:.*}", decimals as usize)
}

// === impl Example ===

impl Example {
    /// Returns the numbers of the comparisons to show, by margin: the worst of the wrong ones, and an even sample of the
    /// right ones, up to `max_examples` of each.
    pub fn choose(scored: &[ScoredComparison], max_examples: usize) -> Vec<u64> {
        let mut sorted: Vec<_> = scored.iter().collect();
        sorted.sort_by(|a, b| a.margin().total_cmp(&b.margin()).then(a.number.cmp(&b.number)));
        let (right, wrong): (Vec<_>, Vec<_>) = sorted.into_iter().partition(|comparison| comparison.is_right());

        let stride = right.len().div_ceil(max_examples).max(1);
        wrong
            .iter()
            .take(max_examples)
            .chain(right.iter().step_by(stride))
            .map(|comparison| comparison.number)
            .collect()
    }

    /// Creates an example from a comparison, the position of its row, and its scores.
    pub fn new(place: &RowLocation, comparison: &Comparison, scored: &ScoredComparison) -> Self {
        let indices = [index_of_highest(scored.right()), scored.chosen + index_of_highest(scored.wrong())];
        let [right, wrong] = indices
            .map(|index| comparison.responses.get(index).map(|messages| format_messages(messages)).unwrap_or_default());
        let verdicts = scored.criteria.iter().map(|criterion| ExampleVerdict {
            name: criterion.name.clone(),
            weight: criterion.weight.to_string(),
            values: indices.map(|index| criterion.values.get(index).copied().unwrap_or_default()),
            is_right: scored.margin_by(criterion) > 0.0,
        });

        Self {
            subset: scored.subset.clone(),
            place: place.to_string(),
            margin: scored.margin(),
            is_right: scored.is_right(),
            prompt: format_messages(&comparison.prompt),
            responses: [(highest(scored.right()), right), (highest(scored.wrong()), wrong)],
            verdicts: verdicts.collect(),
        }
    }
}

fn index_of_highest(scores: &[f64]) -> usize {
    let highest = highest(scores);
    scores.iter().position(|score| *score == highest).unwrap_or_default()
}

/// Formats messages as text. The role is shown unless there is a single message of a user or an assistant.
fn format_messages(messages: &[Message]) -> String {
    let content = |message: &Message| {
        let content = message
            .fields()
            .get("content")
            .map(|value| value.as_str().map_or_else(|| value.to_string(), str::to_owned));
        let mut content = content.unwrap_or_default();
        if let Some((end, _)) = content.char_indices().nth(MAX_TEXT_CHARS) {
            let rest = content.split_off(end).len();
            let _ = write!(content, "\n[{rest} more bytes]");
        }
        content
    };

    match messages {
        [message] if matches!(message.role(), Role::User | Role::Assistant) => content(message),
        _ => messages
            .iter()
            .map(|message| format!("{}: {}", message.role(), content(message)))
            .collect::<Vec<_>>()
            .join("\n\n"),
    }
}

#[cfg(test)]
mod tests;
