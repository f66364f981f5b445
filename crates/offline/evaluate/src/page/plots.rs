//! Computes the plots of a report, in the coordinates of the page's SVG.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;

use super::LossCurves;
use crate::{Benchmark, BestOfN, CurvePoint, ScoredComparison};

/// A plot with its axes.
#[derive(Debug, Serialize)]
pub(super) struct Plot {
    title: &'static str,
    /// The explanation below the title.
    about: String,
    x: Axis,
    y: Axis,
    /// SVG paths with their CSS classes, which set the colours.
    marks: Vec<(&'static str, String)>,
    /// CSS classes with the names of their lines.
    legend: Vec<(&'static str, String)>,
}

/// An axis: its name, and its labels with their positions.
#[derive(Debug, Serialize)]
struct Axis {
    name: &'static str,
    ticks: Vec<(f64, String)>,
}

/// A linear map from values to positions.
#[derive(Debug, Clone, Copy)]
struct Scale {
    values: [f64; 2],
    pixels: [f64; 2],
}

/// A response in the plot of scores by length.
struct ResponsePoint {
    tokens: f64,
    score: f64,
    is_right: bool,
}

/// The area of a plot within its picture of 640 by 300. Labels are outside of it.
const X_PIXELS: [f64; 2] = [56.0, 620.0];
const Y_PIXELS: [f64; 2] = [252.0, 10.0];

const BINS: usize = 50;
/// Maximum number of dots; more of them overlap.
const MAX_DOTS: usize = 6000;
/// Number of dots in a plot up to which they are large.
const MAX_LARGE_DOTS: usize = 300;
/// Number of groups whose means are shown.
const GROUPS: usize = 12;
/// The share of values at each end that is drawn at the edge. Outliers would compress all other values.
const OUTLIER_SHARE: f64 = 0.005;

/// The CSS classes of the curves of several rewards.
const CURVES: [&str; 5] = ["good curve", "bad curve", "third curve", "fourth curve", "fifth curve"];

/// Returns all plots for which there are values.
pub(super) fn available_plots(benchmark: &Benchmark, scored: &[ScoredComparison], has_logits: bool) -> Vec<Plot> {
    // a tie that counts as right belongs above 0
    let margin =
        |row: &ScoredComparison| if row.is_right() { row.margin().max(f32::MIN_POSITIVE.into()) } else { row.margin() };
    let mut margins: Vec<f64> = scored.iter().map(margin).filter(|margin| margin.is_finite()).collect();
    margins.sort_by(f64::total_cmp);
    [histogram(&margins), calibration(&margins, has_logits), lengths(scored), by_length(benchmark, scored)]
        .into_iter()
        .flatten()
        .collect()
}

/// Plots the loss of each training step, and that of held-out pairs.
pub(super) fn losses(curves: LossCurves<'_>) -> Option<Plot> {
    let LossCurves { steps, held_out } = curves;
    let points = || (1..).zip(steps).map(|(step, loss)| (f64::from(step), *loss));
    let evaluations = || held_out.iter().map(|(step, loss)| (*step as f64, *loss));

    let x = Scale::new([0.0, steps.len() as f64], X_PIXELS);
    let y = Scale::new(span(points().chain(evaluations()).map(|point| point.1)), Y_PIXELS);
    let dot = if steps.len() > MAX_LARGE_DOTS { "good speck" } else { "good dot" };
    (!steps.is_empty()).then(|| Plot {
        title: "Loss",
        about: "Dots: the pairs of each training step. Line: held-out pairs.".to_owned(),
        x: x.axis("steps"),
        y: y.axis("loss"),
        marks: vec![(dot, dots(x, y, points())), ("line", line(x, y, evaluations()))],
        legend: Vec::new(),
    })
}

/// Plots the accuracy of the best of k for each reward, with the interval and the baselines of the first one.
pub(super) fn best_of_k(results: &[BestOfN]) -> Option<Plot> {
    let first = &results.first()?.curve;
    let log_k = |point: &CurvePoint| (point.k as f64).log2();
    let points = results.iter().flat_map(|result| &result.curve);
    let shares = points.flat_map(|point| [point.interval[0], point.interval[1], point.longest, point.best_possible]);
    let x = Scale::new([0.0, log_k(first.last()?)], X_PIXELS);
    let y = Scale::new(span(shares), Y_PIXELS);
    let curve = |points: &[CurvePoint], share: fn(&CurvePoint) -> f64| {
        line(x, y, points.iter().map(|point| (log_k(point), share(point))))
    };

    let lower = first.iter().map(|point| (log_k(point), point.interval[0]));
    let upper = first.iter().rev().map(|point| (log_k(point), point.interval[1]));
    let mut marks = vec![("good band", line(x, y, lower.chain(upper)))];
    let mut legend = Vec::new();
    for (result, class) in results.iter().zip(CURVES.into_iter().cycle()) {
        marks.push((class, curve(&result.curve, |point| point.accuracy)));
        legend.push((class, result.model.clone()));
    }
    marks.push(("line", curve(first, |point| point.best_possible)));
    marks.push(("line dotted", curve(first, |point| point.longest)));
    legend.extend([("line", "best possible".to_owned()), ("line dotted", "longest response".to_owned())]);

    let ticks = first.iter().map(|point| (x.position(log_k(point)).round(), point.k.to_string())).collect();
    Some(Plot {
        title: "Accuracy of the best of k samples",
        about: "k = 1 is chance. More samples stop helping where a curve is flat. The band is the 95 % CI.".to_owned(),
        x: Axis { name: "k", ticks },
        y: y.axis("right, %"),
        marks,
        legend,
    })
}

/// Plots the distribution of the margins, which are sorted.
fn histogram(margins: &[f64]) -> Option<Plot> {
    let [low, high] = range_without_outliers(margins.iter().copied());
    let [low, high] = span([low, 0.0, high].into_iter());
    let width = (high - low) / BINS as f64;

    // A bin has the number of its upper edge, and includes it. So no bin has both right and wrong comparisons.
    let mut counts = BTreeMap::<i32, usize>::new();
    for margin in margins {
        *counts.entry((margin.clamp(low, high.max(width)) / width).ceil() as i32).or_default() += 1;
    }
    let x = Scale::new([low - width, high + width], X_PIXELS);
    let highest = *counts.values().max()?;
    let y = Scale::new([0.0, highest as f64], Y_PIXELS);

    let mut right_bars = String::new();
    let mut wrong_bars = String::new();
    for (&bin, count) in &counts {
        let edges = [bin - 1, bin].map(|edge| f64::from(edge) * width);
        let path = if bin > 0 { &mut right_bars } else { &mut wrong_bars };
        let [left, right] = edges.map(|edge| x.position(edge));
        let top = y.position(*count as f64);
        let _ = write!(path, "M{left:.1} {:.1}V{top:.1}H{:.1}V{:.1}Z", Y_PIXELS[0], right - 0.8, Y_PIXELS[0]);
    }

    Some(Plot {
        title: "Margins",
        about: "Score of the best right response minus that of the best wrong one. Blue: right.".to_owned(),
        x: x.axis("margin"),
        y: y.axis("comparisons"),
        marks: vec![("good area", right_bars), ("bad area", wrong_bars)],
        legend: Vec::new(),
    })
}

/// Plots the share of right comparisons by the size of the margin. Margins are sorted.
fn calibration(margins: &[f64], has_logits: bool) -> Option<Plot> {
    let points = margins.iter().map(|margin| (margin.abs(), f64::from(u8::from(*margin > 0.0)))).collect();
    let means = group_means(points);
    let x = Scale::new([0.0, means.last()?.0], X_PIXELS);
    let y = Scale::shares(&means);

    let mut about = "Share of comparisons in which the right response wins.".to_owned();
    let mut marks = Vec::new();
    if has_logits {
        let steps = (0..=60).map(|step| x.values[1] * f64::from(step) / 60.0);
        let predicted = steps.map(|margin| (margin, 1.0 / (1.0 + (-margin).exp())));
        about += " The line is the Bradley-Terry probability.";
        marks.push(("line", line(x, y, predicted.filter(|(_, share)| *share >= y.values[0]))));
    }
    marks.push(("good dot", dots(x, y, means.into_iter())));

    Some(Plot {
        title: "Calibration",
        about,
        x: x.axis("score difference"),
        y: y.axis("right, %"),
        marks,
        legend: Vec::new(),
    })
}

/// Plots scores by length; `None` if lengths are not known.
fn lengths(scored: &[ScoredComparison]) -> Option<Plot> {
    let mut points = Vec::new();
    for comparison in scored.iter().filter(|comparison| comparison.tokens.len() == comparison.scores.len()) {
        for (index, (&tokens, &score)) in comparison.tokens.iter().zip(&comparison.scores).enumerate() {
            points.push(ResponsePoint { tokens: f64::from(tokens), score, is_right: index < comparison.chosen });
        }
    }

    let [_, max_tokens] = range_without_outliers(points.iter().map(|point| point.tokens));
    let x = Scale::new([0.0, max_tokens], X_PIXELS);
    let y = Scale::new(range_without_outliers(points.iter().map(|point| point.score)), Y_PIXELS);

    let stride = points.len().div_ceil(MAX_DOTS).max(1);
    let dots_of = |is_right: bool| {
        let points = points.iter().step_by(stride).filter(move |point| point.is_right == is_right);
        dots(x, y, points.map(|point| (point.tokens, point.score)))
    };
    let [wrong_dot, right_dot] =
        if points.len() > MAX_LARGE_DOTS { ["bad speck", "good speck"] } else { ["bad dot", "good dot"] };
    (!points.is_empty()).then(|| Plot {
        title: "Score and length",
        about: format!("Blue: right responses, red: wrong ones. The correlation is {:.2}.", correlation(&points)),
        x: x.axis("tokens"),
        y: y.axis("score"),
        marks: vec![(wrong_dot, dots_of(false)), (right_dot, dots_of(true))],
        legend: Vec::new(),
    })
}

/// Plots accuracy by the difference in length between right and wrong responses; `None` if lengths are not known.
fn by_length(benchmark: &Benchmark, scored: &[ScoredComparison]) -> Option<Plot> {
    let point = |comparison: &ScoredComparison| Some((comparison.longer_by()?, benchmark.result(comparison)?));
    let means = group_means(scored.iter().filter_map(point).collect());
    let x = Scale::new([means.first()?.0.min(0.0), means.last()?.0.max(0.0)], X_PIXELS);
    let y = Scale::shares(&means);
    let zero = [y.values[0], 1.0].map(|share| (0.0, share));
    Some(Plot {
        title: "Accuracy and length",
        about: "A model that prefers long responses is more accurate on the right than on the left.".to_owned(),
        x: x.axis("length of the right response minus the wrong one, tokens"),
        y: y.axis("right, %"),
        marks: vec![("line", line(x, y, zero.into_iter())), ("good dot", dots(x, y, means.into_iter()))],
        legend: Vec::new(),
    })
}

/// Returns the means of groups of equal size, sorted by the first value.
fn group_means(mut points: Vec<(f64, f64)>) -> Vec<(f64, f64)> {
    points.sort_by(|a, b| a.0.total_cmp(&b.0));
    let groups = points.chunks(points.len().div_ceil(GROUPS).max(1));
    let mean = |group: &[(f64, f64)]| {
        let (x, y) = group.iter().fold((0.0, 0.0), |(x, y), point| (x + point.0, y + point.1));
        (x / group.len() as f64, y / group.len() as f64)
    };
    groups.map(mean).collect()
}

/// Returns Pearson's correlation of lengths and scores; 0 if it is undefined.
fn correlation(points: &[ResponsePoint]) -> f64 {
    let count = points.len() as f64;
    let mean_tokens = points.iter().map(|point| point.tokens).sum::<f64>() / count;
    let mean_score = points.iter().map(|point| point.score).sum::<f64>() / count;

    let deviations = points.iter().map(|point| (point.tokens - mean_tokens, point.score - mean_score));
    let (xx, yy, xy) = deviations.fold((0.0, 0.0, 0.0), |(xx, yy, xy), (x, y)| (xx + x * x, yy + y * y, xy + x * y));
    if xx > 0.0 && yy > 0.0 { xy / (xx * yy).sqrt() } else { 0.0 }
}

/// Returns the SVG path of a dot at each point.
fn dots(x: Scale, y: Scale, points: impl Iterator<Item = (f64, f64)>) -> String {
    points.fold(String::new(), |mut path, point| {
        let _ = write!(path, "M{:.1} {:.1}h0", x.position(point.0), y.position(point.1));
        path
    })
}

/// Returns the SVG path of a line through the points.
fn line(x: Scale, y: Scale, points: impl Iterator<Item = (f64, f64)>) -> String {
    points.fold(String::new(), |mut path, point| {
        let to = if path.is_empty() { 'M' } else { 'L' };
        let _ = write!(path, "{to}{:.1} {:.1}", x.position(point.0), y.position(point.1));
        path
    })
}

/// Returns the range of values without outliers.
fn range_without_outliers(values: impl Iterator<Item = f64>) -> [f64; 2] {
    let mut values: Vec<f64> = values.collect();
    values.sort_by(f64::total_cmp);
    let [first, last] = [OUTLIER_SHARE, 1.0 - OUTLIER_SHARE].map(|part| (part * values.len() as f64) as usize);
    span(values.get(first..=last).into_iter().flatten().copied())
}

/// Returns the lowest and the highest value, widened if they are equal; 0 and 1 if there are none.
fn span(values: impl Iterator<Item = f64>) -> [f64; 2] {
    let [low, high] =
        values.fold([f64::INFINITY, f64::NEG_INFINITY], |[low, high], value| [low.min(value), high.max(value)]);
    if low < high {
        [low, high]
    } else if low.is_finite() {
        [low - 0.5, low + 0.5]
    } else {
        [0.0, 1.0]
    }
}

// === impl Scale ===

impl Scale {
    fn new(values: [f64; 2], pixels: [f64; 2]) -> Self {
        Self { values: span(values.into_iter()), pixels }
    }

    /// Creates the scale for shares: from 0.5, or the lowest one if that is less, to 1.
    fn shares(points: &[(f64, f64)]) -> Self {
        Self::new([points.iter().map(|point| point.1).fold(0.5, f64::min), 1.0], Y_PIXELS)
    }

    /// Returns the position of a value, limited to the edges.
    fn position(self, value: f64) -> f64 {
        let [low, high] = self.values;
        let [from, to] = self.pixels;
        from + ((value - low) / (high - low)).clamp(0.0, 1.0) * (to - from)
    }

    /// Returns an axis with about five round numbers.
    fn axis(self, name: &'static str) -> Axis {
        let [low, high] = self.values;
        let rough = (high - low) / 5.0;
        let power = 10f64.powf(rough.log10().floor());
        let step =
            [1.0, 2.0, 5.0].map(|value| value * power).into_iter().find(|step| *step >= rough).unwrap_or(10.0 * power);

        let ticks =
            (0..=10).map(|tick| ((low / step).ceil() + f64::from(tick)) * step).take_while(|tick| *tick <= high);
        let label =
            |tick: f64| if name.ends_with('%') { format!("{:.0}", 100.0 * tick) } else { format_tick(tick, step) };
        Axis { name, ticks: ticks.map(|tick| ((self.position(tick) * 10.0).round() / 10.0, label(tick))).collect() }
    }
}

/// Formats a number with as many decimals as the step has.
fn format_tick(tick: f64, step: f64) -> String {
    let decimals = (-step.log10().floor()).clamp(0.0, 9.0) as usize;
    // adding 0 turns -0 into 0
    format!("{:.decimals$}", tick + 0.0)
}
