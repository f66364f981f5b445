//! The learning rate of each step.

use std::f64::consts::PI;

/// The way in which the learning rate falls after the warm-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Decay {
    /// Half a cosine, down to 0.
    Cosine,
    /// A straight line, down to 0.
    Linear,
}

/// A learning rate that rises during the warm-up and falls afterwards.
#[derive(Debug, Clone, Copy, PartialEq, serde::Serialize)]
pub struct Schedule {
    /// The highest learning rate.
    pub peak: f64,
    /// The number of steps until the peak.
    pub warmup: usize,
    /// The number of all steps.
    pub steps: usize,
    /// The way in which it falls.
    pub decay: Decay,
}

// === impl Schedule ===

impl Schedule {
    /// Returns the learning rate of a step. The first step is 0.
    pub fn rate(&self, step: usize) -> f64 {
        if step < self.warmup {
            return self.peak * (step + 1) as f64 / self.warmup as f64;
        }

        let progress = (step - self.warmup) as f64 / (self.steps - self.warmup.min(self.steps)).max(1) as f64;
        let factor = match self.decay {
            Decay::Cosine => (1.0 + (PI * progress).cos()) / 2.0,
            Decay::Linear => 1.0 - progress,
        };
        self.peak * factor
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_rises_and_falls() {
        let rates = |decay| {
            let schedule = Schedule { peak: 8.0, warmup: 2, steps: 6, decay };
            (0..6).map(|step| schedule.rate(step)).collect::<Vec<_>>()
        };
        assert_eq!(rates(Decay::Linear), [4.0, 8.0, 8.0, 6.0, 4.0, 2.0]);
        assert!(rates(Decay::Cosine).iter().zip([4.0, 8.0, 8.0, 6.83, 4.0, 1.17]).all(|(a, b)| (a - b).abs() < 0.01));
        assert_eq!(Schedule { peak: 1.0, warmup: 0, steps: 1, decay: Decay::Cosine }.rate(0), 1.0);
    }
}
