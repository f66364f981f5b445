//! Checks the rules for sources and documents that no linter knows.

mod imports;
mod models;
mod tidy;
