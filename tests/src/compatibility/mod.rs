//! Tests that everything that users of a release depend on keeps working.

mod fingerprints;
mod releases;
mod surface;
