//! Members of the registry, and the events of a watch.

use std::collections::BTreeMap;
use std::collections::hash_map::RandomState;
use std::fmt;
use std::hash::{BuildHasher, Hasher};

use crate::Key;

/// Maximum size of a value, in bytes.
pub const MAX_VALUE_BYTES: usize = 16 * 1024;

/// The id of one run of a process, which holds claims. A restarted process is another incarnation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(u128);

/// An entry of the registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The key.
    pub key: Key,
    /// The value.
    pub value: Vec<u8>,
    /// The incarnation that wrote it.
    pub holder: Incarnation,
    /// The revision of the registry at which it was last written. For an epoch this is its number.
    pub revision: u64,
}

/// An event of a watch. Applied in order, the events yield the current members below the watched prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// All current members, ordered by key. Discard the previous ones.
    Reset(Vec<Member>),
    /// A member was added or has a new value.
    Add(Member),
    /// A member was removed: it was released or closed, or its lease has ended.
    Remove(Key),
}

pub(crate) fn by_key(members: &[Member]) -> BTreeMap<Key, Member> {
    members.iter().map(|member| (member.key.clone(), member.clone())).collect()
}

// === impl Event ===

impl Event {
    /// Updates a copy of the registry.
    pub fn apply_to(&self, members: &mut BTreeMap<Key, Member>) {
        match self {
            Self::Reset(all) => *members = by_key(all),
            Self::Add(member) => drop(members.insert(member.key.clone(), member.clone())),
            Self::Remove(key) => drop(members.remove(key)),
        }
    }
}

// === impl Incarnation ===

impl Incarnation {
    /// Creates an incarnation with a fixed number, for reproducible tests.
    pub const fn new(number: u128) -> Self {
        Self(number)
    }

    /// Returns the number.
    pub const fn number(self) -> u128 {
        self.0
    }

    /// Creates a unique incarnation. It uses the random keys of the standard library's hasher, because `fastrand` is
    /// seeded from the time.
    pub fn random() -> Self {
        let half = || u128::from(RandomState::new().build_hasher().finish());
        Self(half() << 64 | half())
    }
}

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
