//! The kinds of pod in which a replica can run.

use dispatch::{Version, VersionDetails};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Pod {
    Usual,
    /// It has another kind of GPU.
    Odd,
    /// It has a third kind, and gateways refuse it.
    Unusable,
}

impl Pod {
    pub(crate) fn version(self, generation: u64) -> Version {
        Version { generation, fingerprint: format!("{self:?}-{generation}").into() }
    }

    pub(crate) fn details(self, generation: u64) -> VersionDetails {
        VersionDetails { model_fingerprint: self.version(generation).fingerprint, numerics: format!("{self:?}").into() }
    }
}
