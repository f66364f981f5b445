//! Sets of the notes that a result has beside its score. Results, headers and metrics show them by name.

use std::fmt;
use std::marker::PhantomData;
use std::ops::{BitAnd, BitOr, Sub};
use std::sync::atomic::{AtomicU32, Ordering};

use serde::{Serialize, Serializer};

/// An enum with a name for each variant.
pub trait Named: Copy + PartialEq + 'static {
    /// All variants with their names; at most 32.
    const NAMES: &[(Self, &str)];

    /// Returns the name.
    fn as_str(self) -> &'static str {
        Self::NAMES.iter().find(|(variant, _)| *variant == self).map_or("", |(_, name)| name)
    }

    /// Returns the variant with this name.
    fn from_name(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, known)| *known == name).map(|(variant, _)| *variant)
    }
}

/// A set of variants.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct NameSet<T>(u32, PhantomData<T>);

impl<T: Named> NameSet<T> {
    /// Returns the set of all variants.
    pub fn all() -> Self {
        T::NAMES.iter().map(|(variant, _)| *variant).collect()
    }

    /// Adds a variant.
    pub fn insert(&mut self, variant: T) {
        *self = *self | variant.into();
    }

    /// True if the set has the variant.
    pub fn contains(self, variant: T) -> bool {
        !(self & variant.into()).is_empty()
    }

    /// True if the set has no variant.
    pub fn is_empty(&self) -> bool {
        self.0 == 0
    }

    /// Returns the variants in the order of [`Named::NAMES`].
    pub fn iter(self) -> impl Iterator<Item = T> {
        let present = T::NAMES.iter().enumerate().filter(move |(index, _)| self.0 & (1 << index) != 0);
        present.map(|(_, (variant, _))| *variant)
    }

    /// Returns the names of the variants.
    pub fn names(self) -> Vec<String> {
        self.iter().map(|variant| variant.as_str().to_owned()).collect()
    }

    /// Adds the variants to `seen`, and returns those that were not there yet.
    pub(crate) fn first_seen(self, seen: &AtomicU32) -> Self {
        if self.is_empty() {
            return self;
        }
        self - Self(seen.fetch_or(self.0, Ordering::Relaxed), PhantomData)
    }
}

impl<T> Default for NameSet<T> {
    fn default() -> Self {
        Self(0, PhantomData)
    }
}

impl<T: Named> From<T> for NameSet<T> {
    fn from(variant: T) -> Self {
        let index = T::NAMES.iter().position(|(known, _)| *known == variant);
        Self(index.map_or(0, |index| 1 << index), PhantomData)
    }
}

impl<T: Named, E: Into<Self>> FromIterator<E> for NameSet<T> {
    fn from_iter<I: IntoIterator<Item = E>>(elements: I) -> Self {
        elements.into_iter().fold(Self::default(), |all, element| all | element.into())
    }
}

impl<T: Named> BitOr for NameSet<T> {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0, PhantomData)
    }
}

impl<T: Named> BitAnd for NameSet<T> {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0, PhantomData)
    }
}

impl<T: Named> Sub for NameSet<T> {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self(self.0 & !other.0, PhantomData)
    }
}

impl<T: Named> fmt::Display for NameSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.names().join(", "))
    }
}

impl<T: Named> fmt::Debug for NameSet<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.names()).finish()
    }
}

impl<T: Named> Serialize for NameSet<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter().map(T::as_str))
    }
}
