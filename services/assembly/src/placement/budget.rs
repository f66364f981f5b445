//! Divides the memory for weights among the models of a process, as a function over values.

use std::fmt;
use std::str::FromStr;

use model::{Residency, WeightSizes, WeightsUsage};
use runtime::config::BytesText;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The memory that the weights of a process may take on CPUs: `all`, `auto`, or bytes with a unit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WeightsMemory {
    /// As much as they need. A model that does not fit is refused.
    All,
    /// As much as they need if that is free, and otherwise a part of the free memory.
    Auto,
    /// At most this number of bytes.
    Bytes(usize),
}

/// The memory that models may use.
pub(super) struct Budget {
    pub(super) setting: WeightsMemory,
    /// Number of replicas of each model. They compute at the same time.
    pub(super) replicas: usize,
    /// The weights that the process holds already.
    pub(super) held: WeightsUsage,
    pub(super) free_bytes: usize,
    /// The part of the free memory that steps and the rest of the process need.
    pub(super) headroom_bytes: usize,
}

/// A size for people.
pub(super) struct Size(pub(super) usize);

// === impl WeightsMemory ===

impl FromStr for WeightsMemory {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "all" => Ok(Self::All),
            "auto" => Ok(Self::Auto),
            _ => BytesText::parse(text).map(Self::Bytes).map_err(|problem| format!("{problem}, nor auto or all")),
        }
    }
}

impl<'de> Deserialize<'de> for WeightsMemory {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

impl Serialize for WeightsMemory {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::All => serializer.serialize_str("all"),
            Self::Auto => serializer.serialize_str("auto"),
            Self::Bytes(bytes) => BytesText::serialize(bytes, serializer),
        }
    }
}

// === impl Budget ===

impl Budget {
    /// Returns the residency of each model; earlier models are served first. The error has the numbers and the remedy.
    pub(super) fn divide(&self, models: &[WeightSizes]) -> Result<Vec<Residency>, String> {
        let whole = vec![Residency::Whole; models.len()];
        let smallest: Vec<_> = models.iter().map(WeightSizes::smallest_residency).collect();
        let whole_bytes = self.peak_bytes(models, &whole);
        let min_bytes = self.peak_bytes(models, &smallest);

        let max_bytes = self.max_bytes().unwrap_or(usize::MAX);
        let available = self.free_bytes.saturating_add(self.held.resident_bytes());
        let room = available.saturating_sub(self.headroom_bytes).min(max_bytes);
        if whole_bytes <= room {
            return Ok(whole);
        }
        if self.permits_disk() && min_bytes <= room {
            return Ok(self.fill(models, smallest, room));
        }
        // steps may be smaller than the headroom assumes, most of all those of a tiny model
        let has_tried_disk = self.permits_disk() && min_bytes < whole_bytes;
        let margin = if has_tried_disk { self.headroom_bytes.min(2 * whole_bytes) } else { 0 };
        if whole_bytes <= available.saturating_sub(margin).min(max_bytes) {
            return Ok(whole);
        }
        Err(self.explain_refusal(whole_bytes, min_bytes.min(whole_bytes)))
    }

    /// Returns the limit of the setting.
    pub(super) fn max_bytes(&self) -> Option<usize> {
        if let WeightsMemory::Bytes(bytes) = self.setting { Some(bytes) } else { None }
    }

    /// Returns the memory of one replica, with the transient weights of all.
    pub(super) fn usage(&self, model: &WeightSizes, residency: Residency) -> WeightsUsage {
        let mut usage = model.usage(residency);
        usage.transient_bytes *= self.replicas;
        usage
    }

    fn permits_disk(&self) -> bool {
        match self.setting {
            WeightsMemory::All => false,
            // a new version must not make a server slow that has computed from memory so far
            WeightsMemory::Auto => self.held.peak_bytes() == 0 || self.held.transient_bytes > 0,
            WeightsMemory::Bytes(_) => true,
        }
    }

    /// Gives each model the fastest residency for which there is room beside the others.
    fn fill(&self, models: &[WeightSizes], mut residencies: Vec<Residency>, room: usize) -> Vec<Residency> {
        for (index, model) in models.iter().enumerate() {
            for residency in model.residencies() {
                // A further layer in memory gains little, so `auto` leaves half to caches and other programs.
                let keeps_layers = !matches!(residency, Residency::Partial { layers: 0, .. });
                let limit = if keeps_layers && self.setting == WeightsMemory::Auto { room / 2 } else { room };

                residencies[index] = residency;
                if self.peak_bytes(models, &residencies) <= limit {
                    break;
                }
            }
        }
        residencies
    }

    /// Returns the size of all weights of the process during a step.
    fn peak_bytes(&self, models: &[WeightSizes], residencies: &[Residency]) -> usize {
        let mut total = self.held.clone();
        for (model, &residency) in models.iter().zip(residencies) {
            let usage = self.usage(model, residency);
            (0..self.replicas).for_each(|_| total.add(&usage));
        }
        total.peak_bytes()
    }

    fn explain_refusal(&self, whole_bytes: usize, min_bytes: usize) -> String {
        let held_bytes = self.held.resident_bytes();
        let unload = if held_bytes > 0 { "unload another version first, or " } else { "" };
        if let Some(max_bytes) = self.max_bytes().filter(|max_bytes| min_bytes > *max_bytes) {
            // the first version takes as much of a higher limit as it can use
            let target = if held_bytes > 0 { " above the whole size of the loaded versions, or to auto" } else { "" };
            return format!(
                "the weights need at least {} of memory, but weights_memory is {}: {unload}raise \
                 --weights-memory{target}",
                Size(min_bytes),
                Size(max_bytes)
            );
        }

        let whole = Size(whole_bytes - held_bytes);
        let min = Size(min_bytes - held_bytes);
        let free = Size(self.free_bytes);
        if min_bytes == whole_bytes {
            format!("the weights need {whole} of memory, but {free} are free: {unload}give the process more memory")
        } else if self.permits_disk() {
            format!(
                "the weights ({whole}) need {min} of memory even if they are read from disk, and steps need {}, but \
                 {free} are free: {unload}give the process more memory, or lower --max-batch-tokens",
                Size(self.headroom_bytes)
            )
        } else {
            format!(
                "the weights need {whole} of memory, but {free} are free: {unload}spread the ranks over more machines, \
                 or read weights from disk for each step with --weights-memory SIZE (at least {min})"
            )
        }
    }
}

// === impl Size ===

impl fmt::Display for Size {
    /// Rounds up, so that a size which a message asks for is enough.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (unit_bytes, unit) = match self.0 {
            1_000_000_000.. => (1_000_000_000, "GB"),
            1_000_000.. => (1_000_000, "MB"),
            _ => (1_000, "kB"),
        };
        let tenths = self.0.div_ceil(unit_bytes / 10);
        write!(f, "{}.{} {unit}", tenths / 10, tenths % 10)
    }
}
