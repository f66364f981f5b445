//! Checks the rules for sources and documents that no linter knows.

mod imports;
mod language;
mod models;
mod tidy;
mod tuples;
