//! Tests rewards as a whole: their options at every entrance, their files, and their identity.

mod calibration;
mod digests;
mod engine;
mod entrances;
mod files;
mod identity;
mod part_names;
mod parts;
mod readers;
mod safety;
mod slips;
mod swaps;
mod tables;
