//! The figures of a run in the order of its scores. The number of points is fixed, so each covers more scores as the
//! run goes on. A point mixes generations only if there are more promotions than points.

use std::collections::BTreeMap;

use proto::v1;
use serde::{Deserialize, Serialize};

use super::bounds::BoundSums;
use super::checks::CheckSums;
use super::means::NamedMeans;
use super::summary::ScoreSummary;
use super::verdicts::VerdictSummary;

/// The points of a run, oldest first.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(super) struct RunCurve<const POINTS: usize = MAX_POINTS> {
    pub(super) points: Vec<RunPoint>,
    /// Number of responses in all points.
    pub(super) responses: u64,
}

/// The scores of consecutive calls.
#[derive(Debug, Clone, Deserialize, Serialize)]
pub(super) struct RunPoint {
    pub(super) sums: PointSums,
    pub(super) generation: u64,
    /// Seconds since 1970.
    pub(super) started_at: f64,
}

/// Sums over the responses of one or more calls.
#[derive(Debug, Clone, Default, Deserialize, Serialize)]
pub(super) struct PointSums {
    pub(super) summary: ScoreSummary,
    pub(super) unscored: u64,
    pub(super) verdicts: VerdictSummary,
    pub(super) parts: NamedMeans,
    /// The contributions of the parts to the reward.
    #[serde(default, skip_serializing_if = "NamedMeans::is_empty")]
    pub(super) part_values: NamedMeans,
    #[serde(default, skip_serializing_if = "BoundSums::is_empty")]
    pub(super) bounds: BoundSums,
    pub(super) checks: Vec<CheckSums>,
}

/// A point as the status page draws it.
#[derive(Serialize)]
pub(super) struct PointFigures {
    #[serde(flatten)]
    point: v1::CurvePoint,
    pub(super) unscored: u64,
    pub(super) label_mass: Option<f64>,
    /// The mean value of each named criterion.
    pub(super) criteria: BTreeMap<Box<str>, f64>,
    /// The mean score of each part, and of each check.
    parts: BTreeMap<Box<str>, f64>,
    checks: BTreeMap<Box<str>, f64>,
    /// The mean contribution of each part to the reward.
    part_values: BTreeMap<Box<str>, f64>,
}

pub(super) const MAX_POINTS: usize = 128;

// === impl RunCurve ===

impl<const POINTS: usize> RunCurve<POINTS> {
    pub(super) fn may_warn(&self) -> bool {
        self.points.iter().any(|point| !point.sums.checks.is_empty() || !point.sums.bounds.is_empty())
    }

    /// Returns one curve from the points of several gateways.
    pub(super) fn interleave(mut points: Vec<&RunPoint>) -> Self {
        points.sort_by(|a, b| a.started_at.total_cmp(&b.started_at));
        let responses: u64 = points.iter().map(|point| point.sums.responses()).sum();
        let min_responses = if points.len() > POINTS { responses / POINTS as u64 } else { 0 };

        let mut curve = Self::default();
        for point in points {
            if point.sums.responses() == 0 {
                curve.add_late(point);
            } else {
                curve.push(point, min_responses);
            }
        }
        curve
    }

    /// Appends the scores of a call.
    pub(super) fn append(&mut self, point: &RunPoint) {
        self.push(point, (self.responses + point.sums.responses()) / POINTS as u64);
    }

    /// Adds a point to the last one if that has too few responses, and otherwise behind it.
    fn push(&mut self, point: &RunPoint, min_responses: u64) {
        self.responses += point.sums.responses();
        if let Some(last) = self.points.last_mut()
            && last.generation == point.generation
            && last.sums.responses() < min_responses
        {
            return last.sums.add(&point.sums);
        }

        if self.points.len() == POINTS {
            self.merge_smallest_neighbours();
        }
        self.points.push(point.clone());
    }

    pub(super) fn has_generation(&self, generation: u64) -> bool {
        self.points.iter().any(|point| point.generation == generation)
    }

    /// Adds the scores of a check, or of a call that outlasted a promotion, to the point of their generation and time.
    pub(super) fn add_late(&mut self, late: &RunPoint) {
        let of_generation = self.points.iter_mut().filter(|point| point.generation == late.generation);
        let point = of_generation.reduce(|found, next| if next.started_at <= late.started_at { next } else { found });
        let Some(point) = point else { return self.push(late, 0) };
        point.sums.add(&late.sums);
        self.responses += late.sums.responses();
    }

    fn merge_smallest_neighbours(&mut self) {
        let cost = |index: &usize| {
            let earlier = &self.points[index - 1];
            let later = &self.points[*index];
            (earlier.generation != later.generation, earlier.sums.responses() + later.sums.responses())
        };
        let Some(index) = (1..self.points.len()).min_by_key(cost) else { return };

        let later = self.points.remove(index);
        self.points[index - 1].sums.add(&later.sums);
    }

    /// Returns the points that have scores, as the API reports them.
    pub(super) fn to_points(&self) -> Vec<v1::CurvePoint> {
        self.points.iter().filter(|point| point.sums.summary.scores() > 0).map(RunPoint::to_point).collect()
    }

    pub(super) fn to_figures(&self) -> Vec<PointFigures> {
        self.points.iter().map(RunPoint::to_figures).collect()
    }
}

// === impl RunPoint ===

impl RunPoint {
    fn to_point(&self) -> v1::CurvePoint {
        v1::CurvePoint { time: self.started_at, spread: Some(self.sums.summary.to_spread(self.generation)) }
    }

    fn to_figures(&self) -> PointFigures {
        PointFigures {
            point: self.to_point(),
            unscored: self.sums.unscored,
            label_mass: self.sums.verdicts.label_mass(),
            criteria: self.sums.verdicts.criteria(),
            parts: self.sums.parts.values(),
            part_values: self.sums.part_values.values(),
            checks: self
                .sums
                .checks
                .iter()
                .filter_map(|check| Some((check.name.clone(), check.scores.value()?)))
                .collect(),
        }
    }
}

// === impl PointSums ===

impl PointSums {
    fn responses(&self) -> u64 {
        self.summary.scores() + self.unscored
    }

    pub(super) fn add(&mut self, other: &Self) {
        self.summary = self.summary.merge(other.summary);
        self.unscored += other.unscored;
        self.verdicts.add(&other.verdicts);
        self.parts.add(&other.parts);
        self.part_values.add(&other.part_values);
        self.bounds.add(&other.bounds);
        for check in &other.checks {
            match self.checks.iter_mut().find(|known| known.name == check.name) {
                Some(known) => known.add(check),
                None => self.checks.push(check.clone()),
            }
        }
    }
}
