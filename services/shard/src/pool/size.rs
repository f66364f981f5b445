//! The size of a pool: the setting, the part of the free memory that an automatic pool takes, and the division of bytes
//! between pages and states.

use std::fmt;
use std::str::FromStr;

use model::{Compute, Config, PageBytes, PoolSize};
use protocol::PAGE_TOKENS;
use runtime::config::BytesText;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The size of the prefix cache on each rank: `auto`, `0`, or bytes with a unit.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PrefixCacheSize {
    /// As much as is useful, within a part of the free memory.
    #[default]
    Auto,
    /// This number of bytes; 0 turns the cache off.
    Bytes(usize),
}

/// The memory from which the automatic pools of a machine or of a GPU are taken.
#[derive(Debug, Clone, Copy)]
pub struct PoolRoom {
    /// Bytes that are free beside the weights and the buffers of all models, without any pool.
    pub bytes: usize,
    /// Number of ranks that divide them.
    pub ranks: usize,
    /// True for the memory of a GPU.
    pub is_gpu: bool,
    /// True if another program works there, whose need may grow.
    pub has_neighbor: bool,
}

/// Computes the sizes of the pools of a model's ranks.
#[derive(Debug, Clone, Copy)]
pub struct PoolSizer {
    pub(super) bytes: PageBytes,
    /// The model's limit on the tokens of a conversation.
    pub(super) max_positions: usize,
    /// False if attention goes both ways, so that no prefix can be kept.
    pub(super) is_causal: bool,
}

/// Number of tokens that are worth keeping, whatever the model's limit is.
const MIN_USEFUL_TOKENS: usize = 65_536;
/// Number of states that are worth keeping, whatever the limit is: each episode needs one, however short it is.
const MIN_USEFUL_STATES: usize = 256;
/// Number of pages for each state: a conversation is resumed at few of its pages.
const PAGES_PER_STATE: usize = 32;
/// Number of states of a small pool, if they take at most half of it.
const SMALL_POOL_STATES: usize = 8;
/// Minimum number of states: a step reads one while it writes the next.
const MIN_STATES: usize = 2;

/// The automatic pools of a GPU take a third of its free memory.
const GPU_DIVISOR: usize = 3;
/// Those on CPUs take a quarter, because the memory of a machine has more users.
const MACHINE_DIVISOR: usize = 4;
/// Beside another program they take a twentieth: a trainer allocates most of its memory in its first step.
const NEIGHBOR_DIVISOR: usize = 20;

// === impl PrefixCacheSize ===

impl PrefixCacheSize {
    /// No prefix cache.
    pub const OFF: Self = Self::Bytes(0);
}

impl FromStr for PrefixCacheSize {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "0" => Ok(Self::OFF),
            _ => BytesText::parse(text).map(Self::Bytes).map_err(|problem| format!("{problem}, nor auto or 0")),
        }
    }
}

impl<'de> Deserialize<'de> for PrefixCacheSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SizeVisitor)
    }
}

impl Serialize for PrefixCacheSize {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Auto => serializer.serialize_str("auto"),
            Self::Bytes(bytes) => BytesText::serialize(bytes, serializer),
        }
    }
}

/// Reads a size from a text, or from the number 0.
struct SizeVisitor;

impl serde::de::Visitor<'_> for SizeVisitor {
    type Value = PrefixCacheSize;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("\"auto\", 0, or a size such as \"4GiB\"")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Self::Value, E> {
        text.parse().map_err(E::custom)
    }

    fn visit_i64<E: serde::de::Error>(self, number: i64) -> Result<Self::Value, E> {
        self.visit_str(&number.to_string())
    }
}

// === impl PoolRoom ===

impl PoolRoom {
    /// Returns the most bytes that the automatic pool of one rank takes.
    pub fn automatic_bytes(&self) -> usize {
        let divisor = match (self.has_neighbor, self.is_gpu) {
            (true, _) => NEIGHBOR_DIVISOR,
            (false, true) => GPU_DIVISOR,
            (false, false) => MACHINE_DIVISOR,
        };
        self.bytes / divisor / self.ranks.max(1)
    }
}

// === impl PoolSizer ===

impl PoolSizer {
    /// Creates the sizer for each of `world_size` ranks.
    pub fn new(config: &Config, world_size: usize, compute: &Compute) -> Self {
        Self {
            bytes: PageBytes::new(config, world_size, compute),
            max_positions: config.max_positions,
            is_causal: !config.backbone.is_encoder(),
        }
    }

    /// Returns the pool that a setting asks for, if there is memory for it.
    pub fn wanted(&self, size: PrefixCacheSize) -> PoolSize {
        match size {
            _ if !self.is_causal => PoolSize::NONE,
            PrefixCacheSize::Auto => self.useful(),
            PrefixCacheSize::Bytes(bytes) => self.largest_within(bytes),
        }
    }

    /// Returns the pool that a setting asks for, or the largest one of at most `max_bytes` if that is smaller.
    pub fn limited(&self, size: PrefixCacheSize, max_bytes: usize) -> PoolSize {
        let wanted = self.wanted(size);
        if self.bytes(wanted) <= max_bytes {
            return wanted;
        }

        let pool = self.largest_within(max_bytes);
        if pool.pages <= wanted.pages {
            return pool;
        }
        // all pages fit, and only states are missing
        let state_bytes = max_bytes - wanted.pages * self.bytes.page;
        PoolSize { pages: wanted.pages, states: state_bytes / self.bytes.state.max(1) }
    }

    /// Returns the size of a pool in bytes.
    pub fn bytes(&self, pool: PoolSize) -> usize {
        self.bytes.total(pool)
    }

    /// Returns the size of the smallest pool in bytes.
    pub fn min_bytes(&self) -> usize {
        self.bytes(PoolSize { pages: 1, states: MIN_STATES })
    }

    /// Returns a pool for a conversation of the model's limit, and for some others beside it.
    fn useful(&self) -> PoolSize {
        let tokens = self.max_positions.saturating_add(self.max_positions / 4).max(MIN_USEFUL_TOKENS);
        let pages = tokens.div_ceil(PAGE_TOKENS);
        PoolSize {
            pages,
            states: if self.bytes.state == 0 { 0 } else { pages.div_ceil(PAGES_PER_STATE).max(MIN_USEFUL_STATES) },
        }
    }

    fn largest_within(&self, bytes: usize) -> PoolSize {
        if bytes < self.min_bytes() {
            return PoolSize::NONE;
        }

        let PageBytes { page, state } = self.bytes;
        let states = match (bytes / 2).checked_div(state) {
            // the model has no states
            None => 0,
            Some(in_half) => {
                let proportional = bytes / (PAGES_PER_STATE * page + state);
                proportional.max(in_half.clamp(MIN_STATES, SMALL_POOL_STATES))
            }
        };
        PoolSize { pages: (bytes - states * state) / page.max(1), states }
    }
}

#[cfg(test)]
mod tests;
