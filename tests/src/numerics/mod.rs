//! Compares scores with their references, and their bits with each other.

mod adapters;
mod bf16;
mod bits;
mod checksums;
mod disk;
mod exactness;
mod features;
mod golden;
mod heads;
mod int8;
mod language_head;
mod preferences;
mod prefix_bits;
mod read_positions;
mod steps;
mod yarn;
