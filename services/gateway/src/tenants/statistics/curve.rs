//! The figures of a run in the order of its scores. The number of points is fixed, so each covers more scores as the
//! run goes on. A point mixes generations only if there are more promotions than points.

use std::time::SystemTime;

use proto::v1;

use super::summary::ScoreSummary;

/// The points of a run, oldest first.
#[derive(Debug, Default)]
pub(super) struct RunCurve {
    points: Vec<RunPoint>,
    /// Number of scores in all points.
    scores: u64,
}

/// The scores of consecutive calls.
#[derive(Debug, Clone, Copy)]
struct RunPoint {
    summary: ScoreSummary,
    generation: u64,
    started_at: SystemTime,
}

pub(super) const MAX_POINTS: usize = 128;

// === impl RunCurve ===

impl RunCurve {
    /// Appends the scores of a call.
    pub(super) fn append(&mut self, generation: u64, summary: ScoreSummary) {
        self.scores += summary.scores();

        let min_point_scores = self.scores / MAX_POINTS as u64;
        if let Some(last) = self.points.last_mut()
            && last.generation == generation
            && last.summary.scores() < min_point_scores
        {
            last.summary = last.summary.merge(summary);
            return;
        }

        if self.points.len() == MAX_POINTS {
            self.merge_smallest_neighbours();
        }
        self.points.push(RunPoint { summary, generation, started_at: SystemTime::now() });
    }

    pub(super) fn has_generation(&self, generation: u64) -> bool {
        self.points.iter().any(|point| point.generation == generation)
    }

    /// Adds the scores of a call that outlasted a promotion to the last point of their generation.
    pub(super) fn add_late(&mut self, generation: u64, summary: ScoreSummary) {
        if let Some(point) = self.points.iter_mut().rfind(|point| point.generation == generation) {
            point.summary = point.summary.merge(summary);
            self.scores += summary.scores();
        }
    }

    fn merge_smallest_neighbours(&mut self) {
        let cost = |index: &usize| {
            let earlier = &self.points[index - 1];
            let later = &self.points[*index];
            (earlier.generation != later.generation, earlier.summary.scores() + later.summary.scores())
        };
        let Some(index) = (1..self.points.len()).min_by_key(cost) else { return };

        let later = self.points.remove(index);
        let earlier = &mut self.points[index - 1];
        earlier.summary = earlier.summary.merge(later.summary);
    }

    /// Returns the points as the API reports them.
    pub(super) fn to_points(&self) -> Vec<v1::CurvePoint> {
        let convert = |point: &RunPoint| v1::CurvePoint {
            time: point.started_at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64(),
            spread: Some(point.summary.to_spread(point.generation)),
        };
        self.points.iter().map(convert).collect()
    }
}
