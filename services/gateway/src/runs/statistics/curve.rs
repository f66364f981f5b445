//! The figures of a run in the order of its scores. The number of points is fixed, so each covers more scores as the
//! run goes on. A point mixes generations only if there are more promotions than points.

use std::collections::BTreeMap;
use std::time::SystemTime;

use proto::v1;
use serde::Serialize;

use super::summary::ScoreSummary;
use super::verdicts::VerdictSummary;

/// The points of a run, oldest first.
#[derive(Debug, Default)]
pub(super) struct RunCurve {
    points: Vec<RunPoint>,
    /// Number of responses in all points.
    responses: u64,
}

/// The scores of consecutive calls.
#[derive(Debug)]
struct RunPoint {
    sums: PointSums,
    generation: u64,
    started_at: SystemTime,
}

/// Sums over the responses of one or more calls.
#[derive(Debug)]
pub(super) struct PointSums {
    pub(super) summary: ScoreSummary,
    pub(super) unscored: u64,
    pub(super) verdicts: VerdictSummary,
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
}

pub(super) const MAX_POINTS: usize = 128;

// === impl RunCurve ===

impl RunCurve {
    /// Appends the scores of a call.
    pub(super) fn append(&mut self, generation: u64, sums: PointSums) {
        self.responses += sums.responses();

        let min_point_responses = self.responses / MAX_POINTS as u64;
        if let Some(last) = self.points.last_mut()
            && last.generation == generation
            && last.sums.responses() < min_point_responses
        {
            last.sums.add(&sums);
            return;
        }

        if self.points.len() == MAX_POINTS {
            self.merge_smallest_neighbours();
        }
        self.points.push(RunPoint { sums, generation, started_at: SystemTime::now() });
    }

    pub(super) fn has_generation(&self, generation: u64) -> bool {
        self.points.iter().any(|point| point.generation == generation)
    }

    /// Adds the scores of a call that outlasted a promotion to the last point of their generation.
    pub(super) fn add_late(&mut self, generation: u64, sums: &PointSums) {
        if let Some(point) = self.points.iter_mut().rfind(|point| point.generation == generation) {
            point.sums.add(sums);
            self.responses += sums.responses();
        }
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
        v1::CurvePoint {
            time: self.started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
            spread: Some(self.sums.summary.to_spread(self.generation)),
        }
    }

    fn to_figures(&self) -> PointFigures {
        PointFigures {
            point: self.to_point(),
            unscored: self.sums.unscored,
            label_mass: self.sums.verdicts.label_mass(),
            criteria: self.sums.verdicts.criteria(),
        }
    }
}

// === impl PointSums ===

impl PointSums {
    fn responses(&self) -> u64 {
        self.summary.scores() + self.unscored
    }

    fn add(&mut self, other: &Self) {
        self.summary = self.summary.merge(other.summary);
        self.unscored += other.unscored;
        self.verdicts.add(&other.verdicts);
    }
}
