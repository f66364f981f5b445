//! Tests rewards as a whole: their options at every entrance, their files, and their identity.

mod entrances;
mod files;
mod identity;
