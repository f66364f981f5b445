//! The commands that query or control a running gateway: `bench`, `models`, `status` and `usage`.

pub(crate) mod args;
pub(crate) mod bench;
pub(crate) mod models;
pub(crate) mod status;
pub(crate) mod usage;
