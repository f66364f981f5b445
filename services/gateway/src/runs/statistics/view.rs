//! A whole run, from the shares of all gateways that have answered its calls.

use std::collections::BTreeSet;

use limits::Moment;
use proto::v1;
use serde::Serialize;

use super::bounds::BoundSums;
use super::checks::CheckSums;
use super::curve::{PointFigures, PointSums, RunCurve, RunPoint};
use super::divergence::{Fall, find_fall};
use super::histogram::HistogramBins;
use super::history::MAX_RUN_PAUSE;
use super::served::ServedGenerations;
use super::slope::SlopeSums;
use super::totals::{Generations, PeriodScores, RunTotals};
use crate::runs::id::RunId;
use crate::runs::names::{RUN_IDLE_TIMEOUT, warn_of_too_many};

/// The calls of a run that one process has answered.
pub(super) struct RunShare<'a> {
    pub(super) gateway: &'a str,
    /// True if its process still runs.
    pub(super) is_live: bool,
    /// True if its gateway is gone without having stored its last scores.
    pub(super) is_unreachable: bool,
    pub(super) totals: &'a RunTotals,
    pub(super) points: Vec<&'a RunPoint>,
}

/// The figures of a run over all gateways.
pub(super) struct RunView {
    pub(super) curve: RunCurve,
    pub(super) generations: Generations,
    /// The generation of the latest scores.
    pub(super) generation: u64,
    /// The last minutes up to now, and those up to the run's last call.
    pub(super) recent: PeriodScores,
    last: PeriodScores,
    started_at: f64,
    pub(super) updated_at: f64,
    is_idle: bool,
    /// True if a pinned key has had scores in the run's last minutes. A promotion does not replace its weights.
    has_pinned_key: bool,
    gateways: BTreeSet<String>,
    unreachable: BTreeSet<String>,
    live_gateways: BTreeSet<String>,
}

/// A run as the status page draws it.
#[derive(Default, Serialize)]
pub(crate) struct RunFigures {
    pub(super) points: Vec<PointFigures>,
    /// The scores of the run's last minutes.
    pub(super) histogram: HistogramBins,
    /// The gateways that can still have samples: they have not ended since their calls.
    pub(super) live_gateways: BTreeSet<String>,
}

// === impl RunView ===

impl RunView {
    /// Joins the shares since the last long pause. Returns None if there are none.
    pub(super) fn new(mut shares: Vec<RunShare<'_>>, now: f64) -> Option<Self> {
        shares.sort_by(|a, b| a.totals.started_at.total_cmp(&b.totals.started_at));
        let generations =
            shares.iter().map(|share| &share.totals.generations).fold(Generations::default(), Generations::merge);

        let mut first = 0;
        let mut updated_at = f64::MIN;
        for (index, share) in shares.iter().enumerate() {
            if share.totals.started_at - updated_at >= MAX_RUN_PAUSE.as_secs_f64() {
                first = index;
            }
            updated_at = updated_at.max(share.totals.updated_at);
        }
        let shares = &shares[first..];

        let scoring = || shares.iter().map(|share| share.totals).filter(|totals| totals.generation.is_some());
        let generation =
            scoring().max_by(|a, b| a.updated_at.total_cmp(&b.updated_at)).and_then(|last| last.generation);
        let [recent, last] = [now, updated_at].map(|time| {
            let periods =
                scoring().filter(|totals| totals.generation == generation).flat_map(|totals| totals.recent(time));
            periods.fold(PeriodScores::default(), PeriodScores::merge)
        });

        let callers = || scoring().flat_map(|totals| &totals.callers);
        let scored_at = callers().map(|caller| caller.scored_at).fold(f64::MIN, f64::max);

        Some(Self {
            started_at: shares.first()?.totals.started_at,
            updated_at,
            is_idle: now - updated_at >= RUN_IDLE_TIMEOUT.as_secs_f64(),
            has_pinned_key: callers().any(|caller| caller.pin.is_some() && caller.is_recent(scored_at)),
            curve: RunCurve::interleave(shares.iter().flat_map(|share| share.points.clone()).collect()),
            generations,
            generation: generation.unwrap_or_default(),
            recent,
            last,
            gateways: shares.iter().map(|share| share.gateway.to_owned()).collect(),
            live_gateways: shares.iter().filter(|share| share.is_live).map(|share| share.gateway.to_owned()).collect(),
            unreachable: shares
                .iter()
                .filter(|share| share.is_unreachable)
                .map(|share| share.gateway.to_owned())
                .collect(),
        })
    }

    pub(super) fn figures(&self) -> RunFigures {
        let histogram = self.last.fitted_histogram.to_bins();
        RunFigures { points: self.curve.to_figures(), histogram, live_gateways: self.live_gateways.clone() }
    }

    /// Returns its totals, and the verdicts of its checks.
    pub(super) fn status(&self, run: &RunId, served: Option<&ServedGenerations>) -> v1::RunStatus {
        let mut total = PointSums::default();
        self.curve.points.iter().for_each(|point| total.add(&point.sums));

        let (checks, mut warnings) = self.judge_checks(run, total.checks, served);

        let spread = total.summary.to_spread(self.generation);
        let mut bounds = BoundSums::default();
        self.last_quarter().iter().for_each(|point| bounds.add(&point.sums.bounds));
        warnings.extend(bounds.warnings(&run.model, spread.scores));
        let warning_details = if !run.mixes_names() {
            warnings
        } else if self.is_idle {
            Vec::new()
        } else {
            vec![warn_of_too_many(run)]
        };

        v1::RunStatus {
            spread: Some(spread),
            unscored: total.unscored,
            started_at: self.started_at,
            updated_at: self.updated_at,
            gateways: self.gateways.iter().cloned().collect(),
            unreachable_gateways: self.unreachable.iter().cloned().collect(),
            parts: total
                .parts
                .values()
                .into_iter()
                .map(|(name, mean)| v1::NamedMean { name: name.into(), mean })
                .collect(),
            checks,
            warnings: v1::Warning::messages(&warning_details),
            warning_details,
        }
    }

    /// Returns the status of each check, and their warnings with those of hacks first.
    fn judge_checks(
        &self,
        run: &RunId,
        totals: Vec<CheckSums>,
        served: Option<&ServedGenerations>,
    ) -> (Vec<v1::CheckStatus>, Vec<v1::Warning>) {
        let reward = &run.model;
        let mut checks = Vec::new();
        let mut alarms = Vec::new();
        let mut problems = Vec::new();
        for CheckSums { name, scores, skipped, problem, .. } in totals {
            let points = self.comparable_points(&name);
            let slope = points.iter().fold(SlopeSums::default(), |slope, (_, sums)| slope.merge(sums.slope));
            let has_too_few_groups = !slope.suffices_for_two();

            // people stop a hacked run, so no later scores show the promotion of its repair
            let is_replaced = !self.has_pinned_key
                && points
                    .last()
                    .zip(served)
                    .is_some_and(|((_, sums), served)| served.replaces(&name, self.generation, sums.generation));
            let mut divergence = None;
            let mut falling_since = None;
            match find_fall(&points) {
                _ if is_replaced || run.mixes_names() => {}
                Some(Fall::Hack(found)) => {
                    alarms.push(warn_of_hack(reward, &name, found));
                    divergence = Some(found);
                }
                Some(Fall::Unexplained(found)) => {
                    problems.push(warn_of_fall(reward, &name, found, has_too_few_groups));
                    falling_since = Some(found.since);
                }
                None => {}
            }
            if self.skips_most(&name) {
                let message = format!("the check {name} of {reward} skips most of its responses: {problem}");
                problems.push(v1::Warning::new(v1::WarningKind::SkippingCheck, reward, &name, message));
            }
            checks.push(v1::CheckStatus {
                name: name.into(),
                scores: scores.count,
                mean: scores.value(),
                skipped,
                divergence,
                has_too_few_groups,
                falling_since,
            });
        }
        checks.sort_by(|a, b| a.name.cmp(&b.name));
        (checks, [alarms, problems].concat())
    }

    /// Returns the scores of a check since the last promotion of the reward or of the check.
    fn comparable_points(&self, check: &str) -> Vec<(f64, &CheckSums)> {
        let latest = self.curve.points.chunk_by(|a, b| a.generation == b.generation).next_back().unwrap_or_default();
        let mut points: Vec<_> = of_check(latest, check).filter(|(_, sums)| sums.check.weight > 0.0).collect();
        // the first point with the check's new weights may also have scores of the old ones
        if let Some(last_old) = points.windows(2).rposition(|pair| pair[0].1.generation != pair[1].1.generation) {
            points.drain(..last_old + 2);
        }
        points
    }

    /// Returns true if a check has skipped most responses in the last quarter of the run.
    fn skips_most(&self, check: &str) -> bool {
        let mut total = CheckSums::default();
        of_check(self.last_quarter(), check).for_each(|(_, sums)| total.add(sums));
        total.skipped > total.scores.count
    }

    fn last_quarter(&self) -> &[RunPoint] {
        &self.curve.points[self.curve.points.len() * 3 / 4..]
    }
}

/// Returns the sums of a check in each point that has any, after its time.
fn of_check<'a>(points: &'a [RunPoint], check: &str) -> impl Iterator<Item = (f64, &'a CheckSums)> {
    points
        .iter()
        .filter_map(move |point| Some((point.started_at, point.sums.checks.iter().find(|sums| *sums.name == *check)?)))
}

fn warn_of_hack(reward: &str, check: &str, divergence: v1::Divergence) -> v1::Warning {
    let v1::Divergence { since, check_before, check_after, slope_before, slope_after, .. } = divergence;
    let message = format!(
        "the reward {reward} may be hacked, because responses that do well in the check {check:?} have lost much of \
         their advantage: since {}, the check fell from {check_before:.3} to {check_after:.3}, and within a group, one \
         more point of the check earns an advantage of {slope_after:.2} instead of {slope_before:.2}",
        Moment::new(since as u64)
    );
    v1::Warning::new(v1::WarningKind::Divergence, reward, check, message)
}

fn warn_of_fall(reward: &str, check: &str, divergence: v1::Divergence, has_too_few_groups: bool) -> v1::Warning {
    let v1::Divergence { since, check_before, check_after, .. } = divergence;
    let evidence = if has_too_few_groups {
        "there are too few groups to tell which, and the responses to a prompt must reach the same gateway"
    } else {
        "the rewards within groups do not show which, so read some responses"
    };
    let message = format!(
        "the check {check:?} of {reward} has fallen from {check_before:.3} to {check_after:.3} since {}: the data may have \
         become harder, or the policy worse; {evidence}",
        Moment::new(since as u64)
    );
    v1::Warning::new(v1::WarningKind::FallingCheck, reward, check, message)
}

// === impl RunFigures ===

impl RunFigures {
    pub(crate) fn without_criteria(mut self) -> Self {
        for point in &mut self.points {
            point.criteria.clear();
        }
        self
    }
}
